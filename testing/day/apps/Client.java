// Client http|rpc PAUSE TARGET: repeats a call while the file $GATE exists, and prints `ok` or `failed` for it.
import module java.net.http;
import io.grpc.CallOptions;
import io.grpc.ManagedChannelBuilder;
import io.grpc.MethodDescriptor;
import io.grpc.stub.ClientCalls;

interface Call {
    void run() throws Exception;
}

void main(String[] arguments) throws Exception {
    var call = arguments[0].equals("rpc") ? rpc(arguments[2]) : http(arguments[2]);
    for (;; TimeUnit.SECONDS.sleep(Long.parseLong(arguments[1]))) {
        if (!new File(System.getenv("GATE")).exists()) continue;
        try {
            call.run();
            IO.println("ok java");
        } catch (Exception error) {
            IO.println("failed java " + error);
        }
    }
}

/** Posts with the defaults of HttpClient. These include the offer to upgrade to h2c. */
Call http(String url) {
    var client = HttpClient.newHttpClient();
    var request = HttpRequest.newBuilder(URI.create(url)).POST(HttpRequest.BodyPublishers.ofString("{}")).build();
    return () -> {
        int status = client.send(request, HttpResponse.BodyHandlers.discarding()).statusCode();
        if (status != 200) throw new IOException("status " + status);
    };
}

Call rpc(String target) {
    var bytes = new MethodDescriptor.Marshaller<byte[]>() {
        public InputStream stream(byte[] message) {
            return new ByteArrayInputStream(message);
        }

        public byte[] parse(InputStream message) {
            try {
                return message.readAllBytes();
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        }
    };
    var get = MethodDescriptor.newBuilder(bytes, bytes).setType(MethodDescriptor.MethodType.UNARY).setFullMethodName("shop.Stock/Get").build();
    var channel = ManagedChannelBuilder.forTarget(target).usePlaintext().build();
    return () -> ClientCalls.blockingUnaryCall(channel, get, CallOptions.DEFAULT.withDeadlineAfter(60, TimeUnit.SECONDS), "item".getBytes());
}
