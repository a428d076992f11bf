<?xml version="1.0" encoding="UTF-8"?>
<!-- Apache Ranger's policy engine, for scripts/ranger-engine.sh. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>org.o3</groupId>
  <artifactId>ranger</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.ranger</groupId>
      <artifactId>ranger-plugins-common</artifactId>
      <version>2.9.0</version>
    </dependency>
    <!-- Ranger evaluates accessed-after-expiry in JavaScript, which the JDK no longer has. -->
    <dependency>
      <groupId>org.openjdk.nashorn</groupId>
      <artifactId>nashorn-core</artifactId>
      <version>15.7</version>
    </dependency>
  </dependencies>
</project>
