<!-- The libraries of ../apps/Client.java. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>localhost</groupId>
  <artifactId>day</artifactId>
  <version>1</version>
  <properties><grpc>1.86.0</grpc></properties>
  <dependencies>
    <dependency><groupId>io.grpc</groupId><artifactId>grpc-netty-shaded</artifactId><version>${grpc}</version></dependency>
    <dependency><groupId>io.grpc</groupId><artifactId>grpc-stub</artifactId><version>${grpc}</version></dependency>
  </dependencies>
</project>
