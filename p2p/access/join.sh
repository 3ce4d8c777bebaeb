# Finds or obtains a Python for a node. A node serves this file as /join.sh. It needs only a POSIX shell.
#
#   sh join.sh find                 looks only at the interpreters on this machine
#   sh join.sh obtain [URL NAME]    also downloads one with uv, conda or the system's packages, from their own mirrors
#
# It prints the interpreter's path, or else exits with 1 and prints what it tried. With URL, it also reports to that
# node for the pool's machine NAME, with the key that belongs to $P2P_JOIN_TOKEN (`p2p.access.join_script.report_key`).

VERSION=3.12
TOOL_SECONDS=300
mode=$1 url=$2 name=$3 found= tried= work=
[ -n "$HOME" ] || export HOME="$(getent passwd "$(id -u)" | cut -d : -f 6)" # cloud-init sets none
cache=${XDG_CACHE_HOME:-$HOME/.cache}/p2p-pythons-$(id -u)
PATH=$PATH:$HOME/.local/bin:/opt/conda/bin:$HOME/miniforge3/bin:$HOME/miniconda3/bin:$HOME/anaconda3/bin

has() { command -v "$1" > /dev/null; }

# Sets `found` to the first of its arguments that can run a node.
choose() {
  for python; do
    [ -x "$python" ] || continue
    "$python" -I -c 'import sys, ctypes, ensurepip, ssl, venv; sys.exit(sys.version_info < (3, 11))' 2> /dev/null || continue
    found=$python
    return 0
  done
  return 1
}

search() {
  IFS=:
  for folder in $PATH; do
    unset IFS
    choose "$folder/python3" "$folder"/python3.[1-9][0-9] "$folder/python" && return
  done
  choose /opt/conda/envs/*/bin/python3 "$HOME"/*conda3/envs/*/bin/python3 "$HOME"/miniforge3/envs/*/bin/python3 \
    "$HOME"/.conda/envs/*/bin/python3 "$HOME"/.pyenv/versions/*/bin/python3 \
    "${UV_PYTHON_INSTALL_DIR:-$HOME/.local/share/uv/python}"/*/bin/python3
}

# Machines may share the cache. Each download therefore has its own directory, in which `found` marks it as complete.
search_cache() {
  if ! { mkdir -p -m 755 "$cache" && [ -O "$cache" ] && [ -w "$cache" ]; } 2> /dev/null; then
    cache=${TMPDIR:-/tmp}
    return 1
  fi
  for mark in "$cache"/*/found; do
    [ -f "$mark" ] && choose "$(cat "$mark")" && return
  done
  return 1
}

# `attempt WHAT COMMAND...` notes why the command failed. A line is cut between words, so that secrets stay whole for masking.
attempt() {
  what=$1
  shift
  echo "trying $what" >&2
  "$@" < /dev/null > "$work/log" 2>&1 && return
  code=$?
  tail -n 20 "$work/log" >&2
  last=$(grep '[[:alpha:]]' "$work/log" | tail -n 2 | tr -s ' \n' ' ' | sed -E 's/^(.{200}[^ ]*) .*/\1/; s/^ | $//g')
  tried="$tried; $what exited with code $code: ${last:-no output}"
  return 1
}

limited() { if has timeout; then timeout "$TOOL_SECONDS" "$@"; else "$@"; fi; }

choose_downloaded() { choose "$@" || { tried="$tried; the Python from $what does not run here"; return 1; }; }

with_uv() {
  if has uv; then
    uv=uv
  elif python3 -m pip --version > /dev/null 2>&1; then
    attempt "pip install uv" limited python3 -m pip install --quiet --disable-pip-version-check --only-binary :all: \
      --target "$work/uv" uv || return
    uv=$work/uv/bin/uv
  else
    return 1
  fi
  attempt "uv python install" limited env UV_PYTHON_INSTALL_DIR="$work/python" UV_PYTHON_INSTALL_BIN=0 \
    "$uv" python install "$VERSION" && choose_downloaded "$work"/python/*/bin/python3
}

# The second attempt is for Anaconda's own channels, which reject a machine that has not accepted their terms.
with_conda() {
  for conda in micromamba mamba conda; do
    has "$conda" || continue
    for channels in "" "--override-channels --channel conda-forge"; do
      rm -rf "$work/conda"
      attempt "$conda create${channels:+ from conda-forge}" limited "$conda" create --yes --quiet --prefix "$work/conda" \
        $channels "python=$VERSION" pip && choose_downloaded "$work/conda/bin/python3" && return
    done
    return 1
  done
  return 1
}

# A new machine's automatic upgrade often holds the lock of dpkg for minutes.
apt_install() {
  attempt "apt-get install $1" $sudo env DEBIAN_FRONTEND=noninteractive apt-get install --yes --quiet \
    --no-install-recommends -o "DPkg::Lock::Timeout=$TOOL_SECONDS" "$@"
}

with_packages() {
  sudo=
  [ "$(id -u)" = 0 ] || sudo="sudo -n"
  if ! $sudo true 2> /dev/null; then
    tried="$tried; the system's packages need root"
  elif has apt-get; then
    attempt "apt-get update" $sudo apt-get update --quiet
    apt_install python3-venv python3-pip && search && return
    case $tried in *uv*"exited with"*) ;; *) with_uv && return ;; esac # there may be a pip now
    apt_install python3.11-venv && search && return
  elif has dnf; then
    attempt "dnf install python$VERSION" $sudo dnf install --assumeyes "python$VERSION" && search && return
  else
    tried="$tried; there is no apt-get or dnf"
  fi
  return 1
}

obtain() {
  work=$(mktemp -d "$cache/python.XXXXXX") || { tried="; $cache is not writable"; return 1; }
  chmod 755 "$work" # jobs that run as `work.job_user` use it for p2pctl
  has uv || has conda || has mamba || has micromamba || tried="; there is no uv or conda"
  with_uv || with_conda || with_packages
  case $found in
    "$work"/*) rm -rf "$work/uv" "$work/log"; echo "$found" > "$work/found" ;;
    *) rm -rf "$work" ;;
  esac
  [ -n "$found" ]
}

# `report FIELD TEXT`. Without Python the node cannot be verified, so this sends a key that is good only for reports.
report() {
  [ -n "$url" ] || return 0
  key="P2P-Join-Token: $(printf 'report %s' "$P2P_JOIN_TOKEN" | sha256sum | cut -c 1-64)"
  field=$1 text=$(printf %s "$2" | tr -cd ' -~' | tr '"\\' "'/")
  [ ${#text} -le 900 ] || text=$(printf %s "$text" | sed -E 's/^(.{250}[^ ]*) .* (.{250}.{250}.*)$/\1 ... \2/' | cut -c 1-900)
  set -- --header "$key" --header 'Content-Type: application/json' "$url/join/pool/report"
  body="{\"name\": \"$name\", \"$field\": \"$text\"}"
  if has curl; then
    curl -fsSkg -m 40 --retry 3 --noproxy '*' -o /dev/null --data "$body" "$@"
  else
    http_proxy= https_proxy= wget -q -T 40 -t 3 --no-check-certificate -O /dev/null --post-data "$body" "$@"
  fi
}

umask 022
if ! search && [ "$mode" = obtain ] && ! search_cache; then
  report step "obtaining a Python"
  obtain
fi
if [ -n "$found" ]; then
  echo "using the Python $found" >&2
  echo "$found"
  exit 0
fi
problem="no Python 3.11 or newer with venv was found on this machine$tried"
if [ -n "$url" ]; then
  echo "error: $problem" >&2
  report error "$problem"
fi
echo "$problem"
exit 1
