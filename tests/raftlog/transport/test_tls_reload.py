"""Reloading TLS files: files that change during a reload, failures that pass, and sessions of a replaced context."""

import errno
import ssl
from contextlib import suppress

import pytest

from raftlog.admin.certificates import Authority
from raftlog.transport import tls
from raftlog.transport.tls import BadTlsFiles, TlsFiles
from raftlog.transport.tls_credentials import NodeCredentials
from raftlog.transport.tls_reload import DialerTls, ServerTls


@pytest.fixture
def files(tmp_path):
    Authority(tmp_path).certify_node("node", (), days=1)
    return TlsFiles(tmp_path / "ca.pem", tmp_path / "node.pem", tmp_path / "node.key", mutual=True)


@pytest.mark.parametrize(
    "build", [TlsFiles.http_context, TlsFiles.client_context, TlsFiles.server_certificate]
)
@pytest.mark.parametrize("after", ["ca", "cert", "key"])
@pytest.mark.parametrize(
    "change", [lambda key: key.unlink(), lambda key: key.write_text("half a k")], ids=["gone", "cut"]
)
def test_a_key_that_changes_during_a_load_raises_only_bad_tls_files(files, monkeypatch, build, after, change):
    read_file = tls.read_file

    def read_and_change(path, limit):
        content = read_file(path, limit)
        if path == getattr(files, after):
            change(files.key)
        return content

    monkeypatch.setattr(tls, "read_file", read_and_change)
    with suppress(BadTlsFiles):
        build(files)


def test_a_dialer_tries_again_after_a_failed_reload(files, monkeypatch):
    def out_of_descriptors(path, limit):
        raise OSError(errno.EMFILE, "Too many open files")

    dialer = DialerTls(files)
    old = dialer.credentials()
    Authority(files.ca.parent).certify_node("node", (), days=1)
    with monkeypatch.context() as patch:
        patch.setattr(tls, "read_file", out_of_descriptors)
        assert dialer.credentials() is old
    new = dialer.credentials()
    assert new is not old
    assert dialer.credentials() is new


def shake_hands(client_context, server_context, session=None):
    """Complete a handshake in memory, and return both ends."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context.wrap_bio(down, up, server_hostname="localhost", session=session)
    server = server_context.wrap_bio(up, down, server_side=True)
    for end in (client, server) * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return client, server


async def test_a_session_is_not_resumed_after_a_reload(files, monkeypatch):
    async def replace(certificate):
        pass

    server_tls = ServerTls(files)
    monkeypatch.setattr(server_tls.grpc, "replace", replace)
    context = files.client_context()
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    first, _open_end = shake_hands(context, server_tls.http_context)
    Authority(files.ca.parent).certify_node("node", (), days=1)
    await server_tls.replace(NodeCredentials(files))
    second, _ = shake_hands(context, server_tls.http_context, first.session)
    assert not second.session_reused
    assert second.getpeercert(binary_form=True) == ssl.PEM_cert_to_DER_cert(files.cert.read_text())


def test_a_server_name_that_is_not_ascii_prints_no_traceback(files):
    hello, incoming = ssl.MemoryBIO(), ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        files.client_context().wrap_bio(ssl.MemoryBIO(), hello, server_hostname="localhost").do_handshake()
    incoming.write(hello.read().replace(b"localhost", b"local\xffost"))
    server = ServerTls(files).http_context.wrap_bio(incoming, ssl.MemoryBIO(), server_side=True)
    with pytest.raises(ssl.SSLWantReadError):
        server.do_handshake()
