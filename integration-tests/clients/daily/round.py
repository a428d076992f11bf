"""A client's day against the cluster that the environment names: put, get, range, list, multipart, copy, delete, presign, each by the client's own
means. What a client does not offer its users is left out.

    round.py CLIENT...      prints a line for each: its version, and what it did
"""

import hashlib
import importlib.metadata
import os
import subprocess
import sys
import tempfile
import urllib.request
from datetime import timedelta
from pathlib import Path

ENDPOINT = os.environ["OZONE_S3_ENDPOINT"]
HOST = ENDPOINT.split("://")[1]
KEYS = {"key": os.environ["AWS_ACCESS_KEY_ID"], "secret": os.environ["AWS_SECRET_ACCESS_KEY"]}
REGION = os.environ["AWS_REGION"]
NAME = "day/a b+c ü%2F.txt"
SMALL = b"good morning\n" * 1000
LARGE = hashlib.shake_128(b"day").digest((12 << 20) + 7)


def fetch(url):
    with urllib.request.urlopen(url) as answer:
        return answer.read()


def run(*command, **environment):
    """A program's output; its complaint where it fails."""
    done = subprocess.run(command, env=os.environ | environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert done.returncode == 0, f"{' '.join(map(str, command))}: {done.stdout}{done.stderr}"
    return done.stdout


def files():
    """A folder with the small and the large file."""
    folder = Path(tempfile.mkdtemp(prefix="ozone-day-"))
    (folder / "small").write_bytes(SMALL)
    (folder / "large").write_bytes(LARGE)
    return folder


def aws2(bucket):
    folder = files()

    def aws(*arguments):
        untouched = {"AWS_CONFIG_FILE": os.devnull, "AWS_SHARED_CREDENTIALS_FILE": os.devnull}
        return run(os.environ.get("OZONE_AWS", "aws"), "--endpoint-url", ENDPOINT, *arguments, **untouched)

    def get(key, *more):
        aws("s3api", "get-object", "--bucket", bucket, "--key", key, *more, folder / "back")
        return (folder / "back").read_bytes()

    yield aws("--version").split()[0].removeprefix("aws-cli/")
    aws("s3", "mb", f"s3://{bucket}")
    aws("s3", "cp", folder / "small", f"s3://{bucket}/{NAME}")
    yield "put"
    assert get(NAME) == SMALL
    yield "get"
    assert get(NAME, "--range", "bytes=100-109") == SMALL[100:110]
    yield "range"
    aws("s3", "cp", folder / "large", f"s3://{bucket}/large")
    assert get("large") == LARGE
    yield "multipart"
    aws("s3", "cp", f"s3://{bucket}/large", f"s3://{bucket}/copy")
    assert get("copy") == LARGE
    yield "copy"
    assert len(aws("s3", "ls", "--recursive", f"s3://{bucket}").splitlines()) == 3
    yield "list"
    assert fetch(aws("s3", "presign", f"s3://{bucket}/{NAME}").strip()) == SMALL
    yield "presign"
    aws("s3", "rb", "--force", f"s3://{bucket}")
    yield "delete"


def s3cmd(bucket):
    settings = {"host_base": HOST, "host_bucket": HOST, "access_key": KEYS["key"], "secret_key": KEYS["secret"], "bucket_location": REGION}
    settings |= {"use_https": "False", "multipart_chunk_size_mb": "5"}
    folder = files()
    (folder / "s3cfg").write_text("[default]\n" + "".join(f"{name} = {value}\n" for name, value in settings.items()))

    def s3(*arguments):
        return run(sys.executable, Path(sys.executable).with_name("s3cmd"), "-c", folder / "s3cfg", "--no-progress", *arguments)

    yield importlib.metadata.version("s3cmd")
    s3("mb", f"s3://{bucket}")
    s3("put", folder / "small", f"s3://{bucket}/{NAME}")
    yield "put"
    s3("get", f"s3://{bucket}/{NAME}", folder / "back")
    assert (folder / "back").read_bytes() == SMALL
    yield "get"
    (folder / "back").write_bytes(SMALL[:777])
    s3("get", "--continue", f"s3://{bucket}/{NAME}", folder / "back")
    assert (folder / "back").read_bytes() == SMALL
    yield "range"
    s3("put", folder / "large", f"s3://{bucket}/large")
    s3("get", f"s3://{bucket}/large", folder / "large back")
    assert (folder / "large back").read_bytes() == LARGE
    yield "multipart"
    s3("cp", f"s3://{bucket}/{NAME}", f"s3://{bucket}/copy")
    yield "copy"
    assert s3("ls", "--recursive", f"s3://{bucket}").count(f"s3://{bucket}/") == 3
    assert f"s3://{bucket}/day/\n" in s3("ls", f"s3://{bucket}")
    yield "list"
    assert fetch(s3("signurl", f"s3://{bucket}/copy", "+60").strip()) == SMALL
    yield "presign"
    s3("del", f"s3://{bucket}/copy")
    s3("del", "--recursive", "--force", f"s3://{bucket}")
    s3("rb", f"s3://{bucket}")
    yield "delete"


def s3fs(bucket):
    import s3fs

    fs = s3fs.S3FileSystem(endpoint_url=ENDPOINT, **KEYS, client_kwargs={"region_name": REGION}, use_listings_cache=False)
    yield s3fs.__version__
    fs.mkdir(bucket)
    fs.pipe(f"{bucket}/{NAME}", SMALL)
    yield "put"
    assert fs.cat(f"{bucket}/{NAME}") == SMALL
    yield "get"
    with fs.open(f"{bucket}/{NAME}", block_size=100) as file:
        file.seek(-300, os.SEEK_END)
        assert file.read(10) == SMALL[-300:-290]
    yield "range"
    with fs.open(f"{bucket}/large", "wb", block_size=5 << 20) as file:
        file.write(LARGE)
    assert fs.cat(f"{bucket}/large") == LARGE
    yield "multipart"
    fs.copy(f"{bucket}/{NAME}", f"{bucket}/day/copy")
    yield "copy"
    assert sorted(fs.ls(f"{bucket}/day", detail=False)) == sorted([f"{bucket}/{NAME}", f"{bucket}/day/copy"])
    assert fs.du(bucket) == len(LARGE) + 2 * len(SMALL) and fs.isdir(f"{bucket}/day")
    yield "list"
    assert fetch(fs.sign(f"{bucket}/day/copy", expiration=60)) == SMALL
    yield "presign"
    fs.rm(bucket, recursive=True)
    assert not fs.exists(bucket)
    yield "delete"


def pyarrow(bucket):
    import pyarrow
    from pyarrow import dataset, fs, parquet

    s3 = fs.S3FileSystem(
        access_key=KEYS["key"], secret_key=KEYS["secret"], region=REGION, scheme="http", endpoint_override=HOST,
        allow_bucket_creation=True, allow_bucket_deletion=True,
    )
    yield pyarrow.__version__
    s3.create_dir(bucket)
    with s3.open_output_stream(f"{bucket}/{NAME}") as file:
        file.write(SMALL)
    yield "put"
    with s3.open_input_file(f"{bucket}/{NAME}") as file:
        assert file.read() == SMALL
        yield "get"
        assert file.read_at(10, 100) == SMALL[100:110]
    table = pyarrow.table({"day": [n % 7 for n in range(50_000)], "n": range(50_000)})
    parquet.write_table(table, f"{bucket}/n.parquet", filesystem=s3, row_group_size=10_000)
    assert parquet.read_table(f"{bucket}/n.parquet", filesystem=s3, columns=["n"], filters=[("n", "<", 10)]).num_rows == 10
    yield "range"
    with s3.open_output_stream(f"{bucket}/large", buffer_size=5 << 20) as file:
        for at in range(0, len(LARGE), 1 << 20):
            file.write(LARGE[at : at + (1 << 20)])
    assert s3.open_input_stream(f"{bucket}/large").read() == LARGE
    yield "multipart"
    s3.copy_file(f"{bucket}/large", f"{bucket}/day/copy")
    yield "copy"
    dataset.write_dataset(table, f"{bucket}/table", format="parquet", partitioning=["day"], partitioning_flavor="hive", filesystem=s3)
    days = dataset.dataset(f"{bucket}/table", partitioning="hive", filesystem=s3)
    assert days.count_rows() == 50_000 and days.count_rows(filter=dataset.field("day") == 3) == 7143
    assert len(s3.get_file_info(fs.FileSelector(f"{bucket}/day", recursive=True))) == 2
    yield "list"
    s3.delete_dir(f"{bucket}/table")
    s3.delete_dir(bucket)
    assert s3.get_file_info(bucket).type == fs.FileType.NotFound
    yield "delete"


def duckdb(bucket):
    import duckdb
    import duckdb_extension_httpfs

    make_bucket(bucket)
    extension = next(Path(duckdb_extension_httpfs.__file__).parent.rglob("httpfs.duckdb_extension"))
    database = duckdb.connect(config={"extension_directory": tempfile.mkdtemp(prefix="ozone-day-")})
    database.execute(f"LOAD '{extension}'")
    database.execute(
        f"CREATE SECRET (TYPE s3, KEY_ID '{KEYS['key']}', SECRET '{KEYS['secret']}', REGION '{REGION}', ENDPOINT '{HOST}', "
        "URL_STYLE 'path', USE_SSL false)"
    )
    yield duckdb.__version__
    database.execute(f"COPY (SELECT range AS n, range % 7 AS day FROM range(50000)) TO 's3://{bucket}/a b/n.parquet' (ROW_GROUP_SIZE 10000)")
    yield "put"
    assert database.execute(f"SELECT sum(n) FROM 's3://{bucket}/a b/n.parquet'").fetchone() == (1249975000,)
    yield "get"
    assert database.execute(f"SELECT count(*) FROM 's3://{bucket}/a b/n.parquet' WHERE n < 10").fetchone() == (10,)
    yield "range"
    database.execute(f"COPY (SELECT md5(range::VARCHAR) AS text FROM range(800000)) TO 's3://{bucket}/large.csv'")
    assert database.execute(f"SELECT count(DISTINCT text) FROM 's3://{bucket}/large.csv'").fetchone() == (800000,)
    yield "multipart"
    database.execute(f"COPY (SELECT range AS n, range % 7 AS day FROM range(700)) TO 's3://{bucket}/t' (FORMAT parquet, PARTITION_BY day)")
    assert database.execute(f"SELECT count(*) FROM read_parquet('s3://{bucket}/t/*/*.parquet') WHERE day = 3").fetchone() == (100,)
    yield "list"


def obstore(bucket):
    import obstore
    from obstore.store import S3Store

    make_bucket(bucket)
    store = S3Store(
        bucket, endpoint=ENDPOINT, region=REGION, access_key_id=KEYS["key"], secret_access_key=KEYS["secret"], client_options={"allow_http": True}
    )
    yield obstore.__version__
    obstore.put(store, NAME, SMALL)
    yield "put"
    assert obstore.get(store, NAME).bytes() == SMALL
    yield "get"
    assert obstore.get_range(store, NAME, start=100, end=110) == SMALL[100:110]
    yield "range"
    obstore.put(store, "large", LARGE, use_multipart=True, chunk_size=5 << 20)
    assert obstore.get(store, "large").bytes() == LARGE
    yield "multipart"
    obstore.copy(store, NAME, "copy")
    obstore.rename(store, "copy", "day/copy")
    yield "copy"
    names = [entry["path"] for page in obstore.list(store, chunk_size=2) for entry in page]
    assert sorted(names) == sorted([NAME, "day/copy", "large"]), names
    assert obstore.list_with_delimiter(store)["common_prefixes"] == ["day"]
    yield "list"
    assert fetch(obstore.sign(store, "GET", NAME, timedelta(minutes=1))) == SMALL
    yield "presign"
    obstore.delete(store, names)
    assert list(obstore.list(store)) == []
    yield "delete"


def datafusion(bucket):
    import datafusion
    from datafusion.object_store import AmazonS3

    make_bucket(bucket)
    store = AmazonS3(
        bucket_name=bucket, region=REGION, access_key_id=KEYS["key"], secret_access_key=KEYS["secret"], endpoint=ENDPOINT, allow_http=True
    )
    session = datafusion.SessionContext()
    session.register_object_store("s3://", store, bucket)
    yield datafusion.__version__
    session.sql(f"COPY (SELECT value AS n, value % 7 AS day FROM generate_series(1, 70000)) TO 's3://{bucket}/t/' STORED AS PARQUET").collect()
    yield "put"
    session.register_parquet("t", f"s3://{bucket}/t/")
    assert session.sql("SELECT sum(n) AS n FROM t").to_pydict() == {"n": [2450035000]}
    yield "get"
    assert session.sql("SELECT count(*) AS n FROM t WHERE n <= 10").to_pydict() == {"n": [10]}
    yield "range"
    text = "SELECT md5(arrow_cast(value, 'Utf8')) AS text FROM generate_series(1, 800000)"
    session.sql(f"COPY ({text}) TO 's3://{bucket}/large.csv' STORED AS CSV").collect()
    session.register_csv("large", f"s3://{bucket}/large.csv")
    assert session.sql("SELECT count(DISTINCT text) AS n FROM large").to_pydict() == {"n": [800000]}
    yield "multipart"
    yield "list"


def pyiceberg(bucket):
    import pyarrow
    import pyiceberg
    from pyiceberg.catalog.sql import SqlCatalog

    make_bucket(bucket)
    where = {"s3.endpoint": ENDPOINT, "s3.region": REGION, "s3.access-key-id": KEYS["key"], "s3.secret-access-key": KEYS["secret"]}
    catalog = SqlCatalog("day", uri=f"sqlite:///{files()}/catalog", warehouse=f"s3://{bucket}/warehouse", **where)
    yield pyiceberg.__version__
    rows = pyarrow.table({"n": range(70_000)})
    catalog.create_namespace("day")
    table = catalog.create_table("day.t", schema=rows.schema)
    table.append(rows)
    table.append(rows)
    yield "put"
    assert table.scan().to_arrow().num_rows == 140_000
    yield "get"
    assert table.scan(row_filter="n < 10").to_arrow().num_rows == 20
    yield "range"
    table.delete("n >= 10")
    assert catalog.load_table("day.t").scan().to_arrow().num_rows == 20
    catalog.purge_table("day.t")
    yield "delete"


def rclone(bucket):
    settings = {"TYPE": "s3", "PROVIDER": "Other", "ENDPOINT": ENDPOINT, "REGION": REGION, "UPLOAD_CUTOFF": "5M", "CHUNK_SIZE": "5M"}
    settings |= {"ACCESS_KEY_ID": KEYS["key"], "SECRET_ACCESS_KEY": KEYS["secret"]}
    environment = {f"RCLONE_CONFIG_O3_{name}": value for name, value in settings.items()} 
    environment |= {"RCLONE_CONFIG": "/dev/null", "AWS_CA_BUNDLE": ""}  # It refuses to start where that is set.
    folder = files()

    def do(*arguments):
        return run("rclone", *arguments, **environment)

    yield do("version").split()[1].lstrip("v")
    do("mkdir", f"o3:{bucket}")
    do("copyto", folder / "small", f"o3:{bucket}/{NAME}")
    yield "put"
    do("copyto", f"o3:{bucket}/{NAME}", folder / "back")
    assert (folder / "back").read_bytes() == SMALL
    yield "get"
    assert do("cat", "--offset", "100", "--count", "10", f"o3:{bucket}/{NAME}").encode() == SMALL[100:110]
    yield "range"
    do("copyto", folder / "large", f"o3:{bucket}/large")
    do("check", "--download", folder, f"o3:{bucket}", "--include", "/large")
    yield "multipart"
    do("copyto", f"o3:{bucket}/{NAME}", f"o3:{bucket}/copy")
    yield "copy"
    assert sorted(do("lsf", "-R", "--files-only", f"o3:{bucket}").splitlines()) == sorted(["copy", "large", NAME])
    yield "list"
    assert fetch(do("link", "--expire", "1m", f"o3:{bucket}/copy").strip()) == SMALL
    yield "presign"
    do("deletefile", f"o3:{bucket}/copy")
    do("purge", f"o3:{bucket}")
    assert do("lsd", "o3:").count(bucket) == 0
    yield "delete"


def s5cmd(bucket):
    folder = files()

    def do(*arguments):
        return run("s5cmd", "--endpoint-url", ENDPOINT, *arguments)

    yield do("version").split("-")[0].strip().lstrip("v")
    do("mb", f"s3://{bucket}")
    do("cp", folder / "small", f"s3://{bucket}/{NAME}")
    yield "put"
    assert do("cat", f"s3://{bucket}/{NAME}").encode() == SMALL
    yield "get"
    do("cp", "--part-size", "5", folder / "large", f"s3://{bucket}/large")
    do("cp", "--part-size", "5", f"s3://{bucket}/large", folder / "back")
    assert (folder / "back").read_bytes() == LARGE
    yield "range multipart"  # It downloads in ranges.
    do("cp", f"s3://{bucket}/{NAME}", f"s3://{bucket}/copy")
    yield "copy"
    assert len(do("ls", f"s3://{bucket}/*").splitlines()) == 3
    yield "list"
    assert fetch(do("presign", "--expire", "1m", f"s3://{bucket}/copy").strip()) == SMALL
    yield "presign"
    do("rm", f"s3://{bucket}/*")
    do("rb", f"s3://{bucket}")
    yield "delete"


def make_bucket(bucket):
    """For clients that cannot."""
    run(os.environ["OZONE_PROGRAM"], "sh", "bucket", "create", f"/s3v/{bucket}")


def main():
    for name in sys.argv[1:]:
        version, *steps = list(globals()[name](f"day-of-{name}"))
        print(f"{name} {version}: {' '.join(steps)}", flush=True)


if __name__ == "__main__":
    main()
