<?xml version="1.0" encoding="UTF-8"?>
<!-- The libraries of Hadoop's key management server, for suites/kerberos. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>org.o3</groupId>
  <artifactId>kms</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.hadoop</groupId>
      <artifactId>hadoop-kms</artifactId>
      <version>3.5.0</version>
    </dependency>
  </dependencies>
</project>
