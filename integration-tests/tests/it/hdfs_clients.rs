//! The tests of third-party HDFS clients are in `integration-tests/suites/hdfs_clients`.
