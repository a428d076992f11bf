"""The harness inspects a running server although entries disappear right after they were listed."""

import os
import socket

from harness.files import contents, find, open_files


def test_descriptor_closes_after_it_was_listed(monkeypatch):
    with socket.socket() as kept, socket.socket() as closed:
        names, readlink = [f"socket:[{os.fstat(it.fileno()).st_ino}]" for it in (kept, closed)], os.readlink

        def close_and_read(path):
            if os.path.basename(path) == str(closed.fileno()):
                closed.close()
            return readlink(path)

        monkeypatch.setattr(os, "readlink", close_and_read)
        assert open_files(os.getpid()) & set(names) == {names[0]}


def test_directory_and_file_disappear_after_they_were_listed(tmp_path, monkeypatch):
    (removed := tmp_path / "removed").mkdir()
    (tmp_path / "kept").mkdir()
    paths, scandir = [tmp_path / "kept/a.log", tmp_path / "kept/b.log"], os.scandir
    for path in paths:
        path.write_text(path.stem)

    def remove_and_list(path):
        if os.path.normpath(path) == str(removed) and removed.exists():
            removed.rmdir()
        return scandir(path)

    monkeypatch.setattr(os, "scandir", remove_and_list)
    assert find(tmp_path, "**/*.log") == paths and not removed.exists()
    paths[0].unlink()
    assert list(contents(paths)) == [b"b"]
