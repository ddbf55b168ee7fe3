// Command client calls the gRPC server of its argument once a second while the file $GATE exists. It prints `ok` or
// `failed` for each call.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

func main() {
	channel, err := grpc.NewClient(os.Args[1], grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		log.Fatal(err)
	}
	for ; ; time.Sleep(time.Second) {
		if _, err := os.Stat(os.Getenv("GATE")); err != nil {
			continue
		}
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		if err := channel.Invoke(ctx, "/shop.Stock/Get", wrapperspb.String("item"), new(wrapperspb.StringValue)); err != nil {
			fmt.Println("failed go", err)
		} else {
			fmt.Println("ok go")
		}
		cancel()
	}
}
