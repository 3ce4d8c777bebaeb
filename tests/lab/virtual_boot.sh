#!/bin/busybox sh
# Process 1 of a virtual machine, in its initramfs. It mounts what boot.sh does, and starts virtual_agent.py.
# The kernel's command line sets $address, $environments and $user_namespaces.
set -eu
/bin/busybox --install -s /bin
for module in /modules/*; do insmod "$module"; done
mkdir -p /dev /disk
mount -t devtmpfs dev /dev
mount -t ext4 -o noinit_itable /dev/vda /disk
cd /disk

shared=ro,trans=virtio,version=9p2000.L,cache=loose,msize=512000
mount -t 9p -o $shared usr usr
mount -t 9p -o $shared environments ".$environments"
mount --bind local usr/local

mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 run run
mount --move /dev dev
mkdir dev/pts dev/shm
mount -t tmpfs shm dev/shm
mount -t devpts -o ptmxmode=000,gid=5,mode=620 devpts dev/pts
ln -s /proc/self/fd dev/fd
ln -s fd/0 dev/stdin
ln -s fd/1 dev/stdout
ln -s fd/2 dev/stderr

hostname -F etc/hostname
ip link set lo up
ip address add "$address/32" dev lo # the node's certificate and its list of voters have this address
echo "$user_namespaces" > proc/sys/kernel/unprivileged_userns_clone

cp /agent.py run
exec switch_root . /bin/bash -c 'python3 -I /run/agent.py; exit' # while it waits, bash reaps orphans
