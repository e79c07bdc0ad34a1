/*
 * A thread that is held up just before it reads a socket, for tests. Where a client has sent `PONG` and nothing else, the process
 * says "preempted", and reads only when more has come. Loaded by LD_PRELOAD.
 */
#define _GNU_SOURCE
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

static int has_only_pong(int socket) {
    char bytes[7];
    ssize_t count = recvfrom(socket, bytes, sizeof bytes, MSG_PEEK | MSG_DONTWAIT, NULL, NULL);
    return count == 6 && !memcmp(bytes, "PONG\r\n", 6);
}

ssize_t recv(int socket, void *buffer, size_t room, int flags) {
    static const char line[] = "preempted\n";
    if (has_only_pong(socket) && write(STDERR_FILENO, line, sizeof line - 1) > 0)
        while (has_only_pong(socket))
            usleep(1000);
    return recvfrom(socket, buffer, room, flags, NULL, NULL);
}
