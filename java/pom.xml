<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>org.o3</groupId>
  <artifactId>java</artifactId>
  <version>0.3.0</version>
  <packaging>pom</packaging>
  <name>What Hadoop needs of O3, and its tests</name>
  <modules>
    <module>ozonefs</module>
    <module>contract</module>
  </modules>
  <properties>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
    <!-- Where builds go, so that nothing lies beside the sources: scripts/hadoop-contract.sh sets it. -->
    <out>${java.io.tmpdir}/ozone-java</out>
  </properties>
  <build>
    <directory>${out}/${project.artifactId}</directory>
    <pluginManagement>
      <plugins>
        <plugin><artifactId>maven-compiler-plugin</artifactId><version>3.16.0</version></plugin>
        <plugin><artifactId>maven-surefire-plugin</artifactId><version>3.7.0</version></plugin>
      </plugins>
    </pluginManagement>
  </build>
</project>
