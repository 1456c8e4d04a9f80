/* Keeps the connections that we translate at the socket apart from those whose packets
 * Cilium translates.
 *
 * connect() shares a source port among sockets with different peers. A socket connected to a
 * cluster IP and one connected to its backend would then be one connection on the wire, and
 * break each other. A port from bind() is shared with no earlier or later socket. Source NAT
 * would not do, because Cilium delivers a local backend's replies past our programs. */
#pragma once

#include <linux/in6.h>

#include "map_losses.h"
#include "net.h"
#include "protocols.h"
#include "proxy_route.h"

#define SO_REUSEADDR 2
#define SO_REUSEPORT 15

/* The odd ports of Linux's default range. connect() prefers the even ones, and keeps them. */
#define RESERVED_PORT_FIRST 32769
#define RESERVED_PORTS 14116
#define RESERVE_TRIES 64

/* Sets a Boolean socket option, and returns its former value. */
static __always_inline int swap_option(struct bpf_sock_addr *ctx, int name, int value)
{
	int old = 0;

	bpf_getsockopt(ctx, SOL_SOCKET, name, &old, sizeof(old));
	bpf_setsockopt(ctx, SOL_SOCKET, name, &value, sizeof(value));
	return old;
}

/* Binds a socket without a port to one of its own, and keeps its source address. Returns 0.
 * It is a global function so that it is verified only once. */
__noinline int handover_reserve_port(struct bpf_sock_addr *ctx, const struct ip_addr *source, __u32 v4)
{
	union {
		struct sockaddr_in v4;
		struct sockaddr_in6 v6;
	} own = { .v6.sin6_family = AF_INET6 };
	int reuse_address, reuse_port, tries;

	if (!source)
		return 0;
	if (v4) {
		own.v4.sin_family = AF_INET;
		own.v4.sin_addr.s_addr = ip_addr_to_v4(source);
	} else {
		__builtin_memcpy(&own.v6.sin6_addr, source, sizeof(*source));
	}
	reuse_address = swap_option(ctx, SO_REUSEADDR, 0);
	reuse_port = swap_option(ctx, SO_REUSEPORT, 0);
	for (tries = 0; tries < RESERVE_TRIES; tries++) {
		const __u16 port = RESERVED_PORT_FIRST + 2 * (bpf_get_prandom_u32() % RESERVED_PORTS);

		own.v4.sin_port = bpf_htons(port); /* at the same offset in both families */
		if (!bpf_bind(ctx, (struct sockaddr *)&own, sizeof(own)))
			break;
	}
	if (tries == RESERVE_TRIES) {
		count_loss(LOSS_RESERVED_PORTS);
		own.v4.sin_port = 0; /* A failed bind has cleared the address. */
		bpf_bind(ctx, (struct sockaddr *)&own, sizeof(own));
	}
	swap_option(ctx, SO_REUSEADDR, reuse_address);
	swap_option(ctx, SO_REUSEPORT, reuse_port);
	return 0;
}
