"""A private key that O3 cannot use is refused with the supported types."""

from harness.program import give_files, run


def test_p521_key_is_refused_with_the_supported_types(servers):
    (host,) = servers(1)
    certificate, key = host.directory / "tls.pem", host.directory / "tls.key"
    request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-521 -nodes -subj /CN=test"
    run(["openssl", *request.split(), "-keyout", key, "-out", certificate])
    give_files(key)
    settings = host.config.read_text()
    for lines in [
        f'tls_certificate = "{certificate}"\ntls_key = "{key}"',
        f'kms = "https://127.0.0.1:1/kms"\nkms_client_certificate = "{certificate}"\nkms_client_key = "{key}"',
    ]:
        host.config.write_text(settings)
        host.configure("s3", lines)
        result = host.attempt(f"config check --role s3g {host.config}")
        assert result.returncode != 0 and "use ECDSA P-256 or P-384" in result.stdout + result.stderr, result
