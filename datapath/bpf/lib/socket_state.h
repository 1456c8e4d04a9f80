/* Finds a connection's socket in a pod's network namespace. */
#pragma once

#include "conn_tuple.h"
#include "net.h"

#define FIRST_EPHEMERAL_PORT 32768

#define NO_NETNS (-1)
#define OWN_NETNS (-2)

/* Returns the state of the pod's socket that receives a tuple's replies, or 0 if there
 * is none. Unless exact is set, the remote port is ignored. */
__noinline int socket_state(struct __sk_buff *skb, const struct nat_tuple *out, int netns, int exact)
{
	struct bpf_sock_tuple tuple = {};
	__u32 size = sizeof(tuple.ipv6);
	struct bpf_sock *socket;
	int state;

	if (!out || netns == NO_NETNS)
		return 0;
	if (ip_addr_is_v4(&out->src)) {
		size = sizeof(tuple.ipv4);
		tuple.ipv4.saddr = ip_addr_to_v4(&out->dst);
		tuple.ipv4.daddr = ip_addr_to_v4(&out->src);
		tuple.ipv4.sport = exact ? out->dport : 0;
		tuple.ipv4.dport = out->sport;
	} else {
		__builtin_memcpy(tuple.ipv6.saddr, &out->dst, sizeof(out->dst));
		__builtin_memcpy(tuple.ipv6.daddr, &out->src, sizeof(out->src));
		tuple.ipv6.sport = exact ? out->dport : 0;
		tuple.ipv6.dport = out->sport;
	}
	if (out->protocol == IPPROTO_TCP) {
		socket = bpf_skc_lookup_tcp(skb, &tuple, size, netns, 0);
		if (!socket)
			return 0;
		state = socket->state;
		bpf_sk_release(socket);
		/* Keeps the compiler from using one load for both socket types, which
		 * the verifier rejects. */
		asm volatile("%0 &= 0xff" : "+r"(state));
		return state;
	}
	socket = bpf_sk_lookup_udp(skb, &tuple, size, netns, 0);
	if (!socket)
		return 0;
	state = socket->state;
	bpf_sk_release(socket);
	return state;
}

/* Reports whether a TCP socket in a state may still send or receive data. */
static __always_inline bool socket_is_open(int state)
{
	return state && state != BPF_TCP_LISTEN && state != BPF_TCP_CLOSE && state != BPF_TCP_TIME_WAIT;
}
