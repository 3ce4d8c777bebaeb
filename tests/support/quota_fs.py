"""A FUSE file system with a quota that ``statvfs`` does not show. It runs in Debian's Python, which has fusepy.

Usage: quota_fs.py LIMITS BACKING MOUNT. LIMITS is a JSON file that may be replaced at any time. It has ``bytes``, and
may have ``no_inodes``, and ``at_close`` to drop excess writes and report that only later, as NFS does.
"""

# ruff: noqa: PTH104, PTH108, PTH113, PTH116, PTH123, PTH211

import errno
import json
import os
import sys

from fusepy import FUSE, FuseOSError, Operations

STAT = ("st_mode", "st_ino", "st_nlink", "st_uid", "st_gid", "st_size", "st_blocks")
BLOCKS = (500 << 40) // 4096


class QuotaFs(Operations):
    use_ns = True
    getxattr = None
    listxattr = None
    chmod = staticmethod(os.chmod)
    chown = staticmethod(os.lchown)
    mkdir = staticmethod(os.mkdir)
    mknod = staticmethod(os.mknod)
    readlink = staticmethod(os.readlink)
    rmdir = staticmethod(os.rmdir)

    def __init__(self, backing, limits):
        self.backing = backing
        self.limits = limits
        self.used = 0
        self.failed = set()

    def __call__(self, operation, path, *arguments):
        return super().__call__(operation, self.backing + path, *arguments)

    def limit(self, name):
        with open(self.limits) as file:
            return json.load(file).get(name)

    def statfs(self, path):
        return {"f_bsize": 4096, "f_namemax": 255, **dict.fromkeys(("f_blocks", "f_bfree", "f_bavail"), BLOCKS)}

    def getattr(self, path, handle=None):
        status = os.lstat(path)
        times = {name: getattr(status, f"{name}_ns") for name in ("st_atime", "st_mtime", "st_ctime")}
        return {name: getattr(status, name) for name in STAT} | times

    def readdir(self, path, handle):
        return [(entry.name, {"st_ino": entry.inode()}, 0) for entry in os.scandir(path)]

    def utimens(self, path, times):
        os.utime(path, ns=times, follow_symlinks=False)

    def link(self, path, source):
        os.link(self.backing + source, path)

    def symlink(self, path, target):
        os.symlink(target, path)

    def create(self, path, mode):
        if self.limit("no_inodes"):
            raise FuseOSError(errno.EDQUOT)
        return os.open(path, os.O_RDWR | os.O_CREAT, mode)

    def open(self, path, flags):
        return os.open(path, flags & os.O_ACCMODE)

    def read(self, path, size, offset, handle):
        return os.pread(handle, size, offset)

    def write(self, path, data, offset, handle):
        before = os.fstat(handle)
        room = max(self.limit("bytes") - self.used, 0) + max(before.st_size - offset, 0)
        written = os.pwrite(handle, data[:room], offset)
        self.used += (os.fstat(handle).st_blocks - before.st_blocks) * 512
        if written < len(data) and self.limit("at_close"):
            self.failed.add(handle)
            return len(data)
        if not written:
            raise FuseOSError(errno.EDQUOT)
        return written

    def flush(self, path, handle):
        if handle in self.failed:
            self.failed.remove(handle)
            raise FuseOSError(errno.EDQUOT)

    def fsync(self, path, only_data, handle):
        self.flush(path, handle)

    def release(self, path, handle):
        os.close(handle)

    def truncate(self, path, length, handle=None):
        before = os.stat(path)
        os.truncate(path, length)
        self.used += (os.stat(path).st_blocks - before.st_blocks) * 512

    def unlink(self, path):
        self.uncount(path)
        os.unlink(path)

    def rename(self, path, target):
        self.uncount(self.backing + target)
        os.rename(path, self.backing + target)

    def uncount(self, path):
        if os.path.isfile(path) and os.lstat(path).st_nlink == 1:
            self.used -= os.lstat(path).st_blocks * 512


if __name__ == "__main__":
    limits, backing, mount = sys.argv[1:]
    FUSE(QuotaFs(backing, limits), mount, nothreads=True, use_ino=True, big_writes=True, attr_timeout=0)
