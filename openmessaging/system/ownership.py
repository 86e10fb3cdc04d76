"""File operations that leave a directory usable for its owner, also when root makes them.

What root creates gets the owner of its directory. That owner can change any name in there at any time, so root opens a
path step by step, changes owners through descriptors, and follows a user's link only to what is that user's.

All errors are `OSError`. The `strerror` of a `PermissionError` names the file, its owner and the next step.
"""

from __future__ import annotations

import errno
import os
import shlex
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

LOCK = "LOCK"
"""The lock file of a store or a backup. In a directory that several users can write, it tells whose the rest is."""
_SHARED = stat.S_IWGRP | stat.S_IWOTH
_PATH: int = getattr(os, "O_PATH", 0)
_DIRECTORY: int = _PATH | getattr(os, "O_DIRECTORY", 0)
_ACL = "system.posix_acl_access"


class _Owner(NamedTuple):
    uid: int
    gid: int
    shares: bool
    """Whether it lets others write, so that root may be there without its powers, as on NFS."""


def is_root() -> bool:
    """Whether this process acts as root."""
    return sys.platform != "win32" and os.geteuid() == 0


def open_file(path: str, flags: int, mode: int = 0o600) -> int:
    """As `os.open`."""
    with explained(path), _parent(path) as (parent, name):
        if parent is None:
            return os.open(path, flags, mode)
        if flags & os.O_CREAT and (owner := _owner_in(parent)) is not None:
            try:
                return _create(parent, name, flags, mode, owner, path)
            except FileExistsError:
                if flags & os.O_EXCL:
                    raise
            flags &= ~os.O_CREAT
        descriptor = _open_in(parent, name, flags & ~os.O_TRUNC, path, mode)
        with _closed_on_failure(descriptor):
            found, user = os.fstat(descriptor), os.fstat(parent).st_uid
            if user not in (0, found.st_uid) and stat.S_ISREG(found.st_mode) and found.st_nlink > 1:
                raise _foreign_link(path, user)
            if flags & os.O_TRUNC:
                os.ftruncate(descriptor, 0)
        return descriptor


def make_directories(path: str) -> None:
    """Create a directory with its parents; no error when it exists."""
    if os.path.isdir(path):
        return
    if (above := os.path.dirname(os.fspath(path).rstrip(os.sep))) not in ("", path) and not os.path.exists(above):
        make_directories(above)
    with explained(path), _parent(path) as (parent, name):
        try:
            os.mkdir(name, dir_fd=parent)
        except FileExistsError:
            if os.path.isdir(path):
                return
            raise
        if parent is not None and (owner := _owner_in(parent)) is not None:
            try:
                with _closing(os.open(name, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)) as made:
                    if not os.listdir(made):  # or another was put in its place
                        _give(made, owner, path)
            except OSError:
                with suppress(OSError):
                    os.rmdir(name, dir_fd=parent)
                raise


def replace(source: str, target: str) -> None:
    """As `os.replace`."""
    with explained(source), _parent(source) as (old, old_name), _parent(target) as (new, new_name):
        os.replace(old_name, new_name, src_dir_fd=old, dst_dir_fd=new)


def remove(path: str) -> None:
    """As `os.remove`."""
    with explained(path), _parent(path) as (parent, name):
        os.remove(name, dir_fd=parent)


def target_of(path: str) -> str:
    """The file that a link leads to; any other path as it is."""
    if not os.path.islink(path) or not os.path.exists(path):
        return path
    target = os.path.realpath(path)
    with _closing(open_file(path, os.O_RDONLY)) as descriptor:
        if not os.path.samestat(os.fstat(descriptor), os.lstat(target)):
            raise _swapped(path)
    return target


def hand_over(path: str, directory: str, kind: int, mode: int) -> None:
    """Set the mode of what was just made by other means, or elsewhere, and give it the owner of files in `directory`.

    `kind` is its type, such as `stat.S_IFSOCK`. A directory must still be empty.
    """
    owner = _owner_of(directory) if is_root() else None
    with explained(path), _parent(path) as (parent, name):
        if parent is None or (owner is None and _owner_in(parent) is None):
            os.chmod(name, mode, dir_fd=parent)
            return
        owner = owner or _Owner(0, 0, shares=True)
        if kind == stat.S_IFSOCK and not _PATH:  # only Linux has descriptors for the files of sockets
            _check_new(os.lstat(name, dir_fd=parent), kind, path)
            os.chmod(name, mode, dir_fd=parent, follow_symlinks=False)
            os.chown(name, owner.uid, owner.gid, dir_fd=parent, follow_symlinks=False)
            return
        flags = os.O_NOFOLLOW | (_PATH if kind == stat.S_IFSOCK else os.O_NONBLOCK)
        with _closing(os.open(name, flags, dir_fd=parent)) as descriptor:
            _check_new(os.fstat(descriptor), kind, path)
            if kind == stat.S_IFDIR and os.listdir(descriptor):
                raise _swapped(path)
            made = f"/proc/self/fd/{descriptor}" if kind == stat.S_IFSOCK else descriptor
            os.chmod(made, mode)
            _give(made, owner, path)


def keep_readers(descriptor: int, path: str) -> None:
    """Let those who can read the file at `path`, if there is one, read the new file that will replace it."""
    if sys.platform == "win32":
        return
    with suppress(FileNotFoundError), _closing(open_file(path, os.O_RDONLY)) as replaced:
        old, new = os.fstat(replaced), os.fstat(descriptor)
        uid = old.st_uid or new.st_uid  # root needs no file of its own to read it
        gid = old.st_gid if is_root() or old.st_mode & stat.S_IRGRP else new.st_gid
        if (uid, gid) != (new.st_uid, new.st_gid):
            try:
                os.chown(descriptor, uid, gid)
            except OSError as failure:
                if not old.st_mode & stat.S_IROTH:
                    raise _not_given(path, old.st_uid) from failure
        if (old.st_mode ^ new.st_mode) & 0o044:
            os.chmod(descriptor, 0o600 | old.st_mode & 0o044)
        if sys.platform == "linux":
            try:
                entries = os.getxattr(replaced, _ACL)
            except OSError:  # it has none
                return
            os.setxattr(descriptor, _ACL, entries)


def check_own(directory: str) -> None:
    """Refuse a store of another user, who could not read what this process creates there. Root passes."""
    if sys.platform != "win32" and not is_root():
        with suppress(FileNotFoundError), explained(lock := os.path.join(directory, LOCK)):
            if (user := os.lstat(lock).st_uid) and not os.access(lock, os.W_OK, effective_ids=True):
                raise _not_given(directory, user)


def is_for_root_alone(path: str) -> bool:
    """Whether no other user can read a file, or write in a directory."""
    found = os.stat(path)
    return is_root() and found.st_uid == 0 and not found.st_mode & (_SHARED if stat.S_ISDIR(found.st_mode) else 0o044)


def explain(failure: OSError, path: str) -> None:
    """Add the path to an error of the system, and to a `PermissionError` the owner and the next step."""
    if failure.errno is not None:
        failure.filename = path
        if isinstance(failure, PermissionError) and failure.strerror == os.strerror(failure.errno):
            with suppress(OSError):
                failure.strerror = f"{failure.strerror}: {_obstacle(os.path.abspath(path))}"


@contextmanager
def explained(path: str) -> Iterator[None]:
    """A context whose errors pass through `explain`."""
    try:
        yield
    except OSError as failure:
        explain(failure, path)
        raise


def _obstacle(path: str) -> str:
    if sys.platform == "win32":
        return path
    above = os.path.dirname(path)
    if above != path and (not os.path.exists(path) or os.access(path, os.R_OK | os.W_OK, effective_ids=True)):
        path = above
        while not os.path.exists(path) and path != os.sep:
            path = os.path.dirname(path)
    found, me = os.stat(path), os.geteuid()
    facts = f"{path} belongs to {_name(found.st_uid)} and has the mode {stat.S_IMODE(found.st_mode):04o}"
    if me in (0, found.st_uid):
        return f"{facts}. Check that mode, and how its file system is mounted"
    facts += f", but this process runs as {_name(me)}"
    if found.st_uid == 0 and (not stat.S_ISDIR(found.st_mode) or os.stat(os.path.dirname(path)).st_uid == me):
        return f"{facts}. Use sudo, or take over what root has left: sudo chown -R {_name(me)} {shlex.quote(path)}"
    return f"{facts}. Run it as that owner, or with sudo"


@contextmanager
def _parent(path: str) -> Iterator[tuple[int | None, str]]:
    """For root, a descriptor of a path's directory and the name in it; for others, None and the path."""
    path = os.fspath(path)
    if not is_root():
        yield None, path
        return
    *steps, name = [each for each in path.split(os.sep) if each] or [path]
    reached = os.sep if os.path.isabs(path) else ""
    descriptor = os.open(reached or os.curdir, _DIRECTORY)
    try:
        for step in steps:
            above, descriptor = descriptor, _open_in(descriptor, step, _DIRECTORY, reached + step)
            os.close(above)
            reached += step + os.sep
        yield descriptor, name
    finally:
        os.close(descriptor)


def _open_in(parent: int, name: str, flags: int, path: str, mode: int = 0) -> int:
    try:
        return os.open(name, flags | os.O_NOFOLLOW, mode, dir_fd=parent)
    except OSError as failure:
        if failure.errno not in (errno.ELOOP, errno.ENOTDIR, errno.EMLINK):  # what the systems say of a link
            raise
        if not stat.S_ISLNK((link := os.lstat(name, dir_fd=parent)).st_mode):
            raise
    user = link.st_uid or os.fstat(parent).st_uid  # who has the directory can exchange root's link
    if not user:
        return os.open(name, flags, mode, dir_fd=parent)
    if os.stat(name, dir_fd=parent).st_uid != user:  # before it is opened too, which a device would notice
        raise _foreign_link(path, user)
    descriptor = os.open(name, flags & ~os.O_CREAT, dir_fd=parent)
    with _closed_on_failure(descriptor):
        if os.fstat(descriptor).st_uid != user:
            raise _foreign_link(path, user)
    return descriptor


def _create(parent: int, name: str, flags: int, mode: int, owner: _Owner, path: str) -> int:
    descriptor = os.open(name, flags | os.O_EXCL, mode, dir_fd=parent)
    try:
        _give(descriptor, owner, path)
    except BaseException:
        os.close(descriptor)
        os.remove(name, dir_fd=parent)
        raise
    return descriptor


def _owner_of(directory: str) -> _Owner | None:
    with _closing(open_file(directory, _DIRECTORY)) as descriptor:
        return _owner_in(descriptor)


def _owner_in(directory: int) -> _Owner | None:
    """Who gets what root creates in a directory; None: root keeps it."""
    found = os.fstat(directory)
    if shares := bool(found.st_mode & _SHARED):
        if found.st_mode & stat.S_ISVTX:  # a place for everybody's temporary files
            return None
        with suppress(FileNotFoundError):
            found = os.lstat(LOCK, dir_fd=directory)
    return _Owner(found.st_uid, found.st_gid, shares) if found.st_uid else None


def _give(made: int | str, owner: _Owner, path: str) -> None:
    try:
        if os.stat(made).st_uid != owner.uid:  # some file systems have one owner for all
            os.chown(made, owner.uid, owner.gid)
    except OSError as failure:
        if failure.errno not in (errno.EPERM, errno.EINVAL, errno.EOPNOTSUPP):
            raise
        if not owner.shares:
            raise _not_given(path, owner.uid) from failure


def _check_new(found: os.stat_result, kind: int, path: str) -> None:
    if stat.S_IFMT(found.st_mode) != kind or (kind != stat.S_IFDIR and found.st_nlink > 1):
        raise _swapped(path)


def _swapped(path: str) -> PermissionError:
    return PermissionError(errno.EPERM, f"another process has replaced {path}. Stop it, and try again", path)


def _not_given(path: str, user: int) -> PermissionError:
    text = f"{path} is for {_name(user)}, to whom this process cannot give files"
    return PermissionError(errno.EPERM, f"{text}. Run it with sudo -u {shlex.quote(_name(user, '#'))}", path)


def _foreign_link(path: str, user: int) -> PermissionError:
    text = f"root does not follow the link {path}: {_name(user)} can change it, but does not own its target"
    return PermissionError(errno.EPERM, f"{text}. Name the target itself, or remove the link", path)


def _name(user: int, prefix: str = "") -> str:
    import pwd

    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:
        return f"{prefix}{user}"


@contextmanager
def _closing(descriptor: int) -> Iterator[int]:
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def _closed_on_failure(descriptor: int) -> Iterator[None]:
    try:
        yield
    except BaseException:
        os.close(descriptor)
        raise
