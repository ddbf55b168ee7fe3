/* balancer CGROUP IP: imitates a load balancer in the socket layer, which sends each IPv4 connect below CGROUP to IP.
 * Prints a line when it is attached, and ends with its input. */
#include <arpa/inet.h>
#include <fcntl.h>
#include <linux/bpf.h>
#include <stddef.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

int main(int argc, char **argv) {
    static union bpf_attr load, attach;
    struct in_addr backend;
    if (argc != 3 || inet_pton(AF_INET, argv[2], &backend) != 1) return fputs("usage: balancer CGROUP IP\n", stderr), 2;
    struct bpf_insn program[] = {
        {.code = BPF_ALU | BPF_MOV, .dst_reg = 2, .imm = backend.s_addr},
        {.code = BPF_STX | BPF_MEM | BPF_W, .dst_reg = 1, .src_reg = 2, .off = offsetof(struct bpf_sock_addr, user_ip4)},
        {.code = BPF_ALU | BPF_MOV, .imm = 1},
        {.code = BPF_JMP | BPF_EXIT},
    };
    load.prog_type = BPF_PROG_TYPE_CGROUP_SOCK_ADDR;
    load.expected_attach_type = attach.link_create.attach_type = BPF_CGROUP_INET4_CONNECT;
    load.insns = (unsigned long)program;
    load.insn_cnt = sizeof program / sizeof *program;
    load.license = (unsigned long)"Apache-2.0";
    attach.link_create.prog_fd = syscall(SYS_bpf, BPF_PROG_LOAD, &load, sizeof load);
    attach.link_create.target_fd = open(argv[1], O_RDONLY);
    if (syscall(SYS_bpf, BPF_LINK_CREATE, &attach, sizeof attach) < 0) return perror("attach"), 1;
    puts("attached");
    fflush(stdout);
    getchar();
}
