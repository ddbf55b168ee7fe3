/* Resolves one name with the C library's resolver, for `app lookup`. It asks for IPv4 and IPv6, as most programs do. */
#include <netdb.h>
#include <stdio.h>

int main(int count, char **args) {
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *found;
    int error = count == 2 ? getaddrinfo(args[1], NULL, &hints, &found) : EAI_NONAME;
    if (error) fputs(gai_strerror(error), stdout);
    return error != 0;
}
