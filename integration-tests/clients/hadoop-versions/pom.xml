<?xml version="1.0" encoding="UTF-8"?>
<!-- The class path of any release of Hadoop's client; see suites/hdfs_clients/versions_test.py. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>o3</groupId>
  <artifactId>hadoop-versions</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.hadoop</groupId>
      <artifactId>hadoop-client</artifactId>
      <version>${hadoop.version}</version>
    </dependency>
  </dependencies>
</project>
