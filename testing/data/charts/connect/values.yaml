replicas: 2
image: example.com/kafka-connect:4
