"""Writes a partitioned Parquet table, reads it back, and checks its owner. Usage: job.py DIRECTORY_URI OWNER"""

import sys

from pyspark.sql import SparkSession

ROWS = 100_000


def main(directory: str, owner: str) -> None:
    spark = SparkSession.builder.config("spark.sql.shuffle.partitions", "2").getOrCreate()
    spark.range(ROWS).selectExpr("id", "id % 4 AS part").write.partitionBy("part").parquet(directory)
    table = spark.read.parquet(directory)
    totals = table.selectExpr("count(*)", "sum(id)", "count(DISTINCT part)").collect()[0]
    assert tuple(totals) == (ROWS, ROWS * (ROWS - 1) // 2, 4), totals

    # PySpark has no public interface to a file's status.
    path = spark._jvm.org.apache.hadoop.fs.Path(f"{directory}/_SUCCESS")
    actual_owner = path.getFileSystem(spark._jsc.hadoopConfiguration()).getFileStatus(path).getOwner()
    assert actual_owner == owner, actual_owner
    spark.stop()


if __name__ == "__main__":
    main(*sys.argv[1:])
