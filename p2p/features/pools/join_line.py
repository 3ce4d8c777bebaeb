"""The text of a join command: a shell program that finds a Python, and the Python program that downloads ``/join.py``.

Neither sends the join token, so they need no verified connection. They check the digest of what they download, and
retry for about a minute, because a new machine's network may not be up yet. Providers' scripts embed the line in other
languages, so it has none of ``%``, ``$$``, ``${`` and ``$(``, and the two programs have no single quote.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import NamedTuple

# Any Python from 3.6 on will do, because /join.py obtains a newer one. Without one, /join.sh does. The token moves to
# the environment, which other users cannot read. A bare CUDA image has neither Python, curl nor wget.
_SHELL = (
    'p=$1 b=$2 d=$3 e=$4 n=$5 c=$6;export P2P_JOIN_TOKEN="$7";shift 7;'
    'for p in "$p" python3 "";do [ "$p" ]&&"$p" -I -c "import secrets,ssl"&&break;done;'
    'if [ ! "$p" ];then set -f;u=https;[ "$c" = none ]&&u=http;f=`mktemp`;'
    "command -v curl||command -v wget||{ apt-get update&&apt-get install -y curl;};"
    'for a in `for i in 1 2 3 4 5 6 7;do echo "$n" 0;done|tr , " "` "";do '
    '[ "$a" ]||{ echo error: no Python, and cannot download join.sh from any node>&2;rm "$f";exit 1;};'
    '[ $a = 0 ]&&sleep 8&&continue;curl -fsSkgm15 --noproxy "*" $u://$a/join.sh>"$f"||'
    'http_proxy= https_proxy= wget -qO- -T15 -t1 --no-check-certificate $u://$a/join.sh>"$f";'
    '[ "`sha256sum<$f`" = "$e  -" ]&&break;done;'
    'p=`command sh "$f" obtain $u://$a "$1"`||p=;rm "$f";[ "$p" ]||exit 1;fi;'
    'exec "$p" -I -c "$b" "$d" "$n" "$c" "$@"'
)
# It puts the node that had the script first among the addresses, since the others may run another release.
_PYTHON = r"""import hashlib,http.client as h,json,os,ssl,sys,time
v=sys.argv;d=v.pop(1);v.insert(3,os.environ.pop("P2P_JOIN_TOKEN"));n=v[1].split(",");e={}
def q(a,*r):
 try:
  c=h.HTTPConnection(a,timeout=15) if v[2]=="none" else h.HTTPSConnection(a,timeout=15,context=ssl._create_unverified_context())
  c.request(*r);r=c.getresponse();s=r.read(1<<20);c.close()
  e[a]="it runs another release" if r.status==200 else "HTTP "+str(r.status);return s
 except Exception as x:e[a]=str(x);return b""
for a in (n+[0])*7:
 if not a:time.sleep(8);continue
 s=q(a,"GET","/join.py")
 if hashlib.sha256(s).hexdigest()==d:break
else:
 m="cannot download join.py from any node: "+str(e);k=hashlib.sha256(b"report "+v[3].encode()).hexdigest()
 for a in n:q(a,"POST","/join/pool/report",json.dumps(dict(name=v[4],error=m)),{"P2P-Join-Token":k,"Content-Type":"application/json"})
 sys.exit("error: "+m)
n.remove(a);v[1]=",".join([a]+n)
exec(s)"""  # noqa: E501


class Digests(NamedTuple):
    """What a machine verifies: the SHA-256 of the two scripts, and the fingerprints of the cluster's CAs."""

    python_script: str
    shell_script: str
    fingerprints: str


def line(python: str, digests: Digests, addresses: Sequence[str], *, token: str, name: str) -> str:
    """One simple command, which replaces its process with the node's supervisor."""
    interpreter = f"~/{shlex.quote(python[2:])}" if python.startswith("~/") else shlex.quote(python)
    program = 'exec("""' + _PYTHON.replace("\n", "\\n") + '""")'
    words = [program, digests.python_script, digests.shell_script, ",".join(addresses), digests.fingerprints]
    return f"sh -c {shlex.quote(_SHELL)} sh {interpreter} {shlex.join([*words, token, name])}"
