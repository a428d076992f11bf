<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>org.o3</groupId>
    <artifactId>java</artifactId>
    <version>0.3.0</version>
  </parent>
  <artifactId>ozonefs</artifactId>
  <name>ofs:// and o3fs:// for Hadoop</name>
  <description>Volumes, buckets and keys of O3 as a Hadoop filesystem, through the HDFS client that Hadoop has anyway</description>
  <properties>
    <!-- The jar must load in users' installations of Hadoop 3.3, which run on Java 8 and have this SLF4J. -->
    <maven.compiler.release>8</maven.compiler.release>
  </properties>
  <dependencies>
    <dependency>
      <groupId>org.apache.hadoop</groupId>
      <artifactId>hadoop-client-api</artifactId>
      <!-- The oldest that it is for; newer ones are compatible. -->
      <version>3.3.6</version>
      <scope>provided</scope>
    </dependency>
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-api</artifactId>
      <version>1.7.36</version>
      <scope>provided</scope>
    </dependency>
  </dependencies>
</project>
