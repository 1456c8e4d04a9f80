/* Routes the proxies' connections in chained mode.
 *
 * They come from the node's pod-side address, which the primary plugin's network may
 * not route and a VPC drops. So they reach the cluster's pods on other nodes through
 * the tunnel, which also preserves their identity, and reach other destinations from the
 * node's own address. No route could distinguish the two where they share a subnet. */
#pragma once

#include <linux/in6.h>

#include "addresses.h"
#include "alias_ranges.h"
#include "endpoints.h"
#include "handover_stage.h"
#include "host_addresses.h"
#include "identity.h"
#include "net.h"
#include "protocols.h"
#include "tunnel.h"

#define SOL_SOCKET 1
#define SO_BINDTOIFINDEX 62

static __always_inline struct ip_addr socket_source6(const struct bpf_sock *sk)
{
	struct ip_addr a;
	__be32 *words = (__be32 *)a.bytes;

	words[0] = sk->src_ip6[0];
	words[1] = sk->src_ip6[1];
	words[2] = sk->src_ip6[2];
	words[3] = sk->src_ip6[3];
	return a;
}

/* Lets the route choose the source. The proxy has bound an address but no port, so the
 * socket can be bound again. */
static __always_inline bool unbind(struct bpf_sock_addr *ctx, bool v4)
{
	struct sockaddr_in any4 = { .sin_family = AF_INET };
	struct sockaddr_in6 any6 = { .sin6_family = AF_INET6 };

	return v4 ? !bpf_bind(ctx, (struct sockaddr *)&any4, sizeof(any4))
		  : !bpf_bind(ctx, (struct sockaddr *)&any6, sizeof(any6));
}

/* Binds the socket to the tunnel or unbinds it, depending on the destination. Returns
 * false if a helper fails. */
static __always_inline bool proxy_route(struct bpf_sock_addr *ctx, const struct ip_addr *to, bool v4)
{
	const struct address *address = address_lookup(to);
	const bool remote = address && address->kind == ADDRESS_REMOTE;
	int device = tunnel_ifindex;

	if (remote && address->owner != chained_cluster && !in_both_meshes(to))
		return true;
	/* In a pod CIDR, an address without an identity is a new pod's. */
	if (remote && (!identity_is_reserved(address->identity) || (!numbered_cluster && !address->identity)))
		return !bpf_setsockopt(ctx, SOL_SOCKET, SO_BINDTOIFINDEX, &device, sizeof(device));
	return endpoint_lookup(to) || unbind(ctx, v4);
}

/* Gives a socket what a route into the tunnel would: the node's address and the device. It
 * leaves one alone that is bound to another address, or to a port without an address. */
static __always_inline void host_route(struct bpf_sock_addr *ctx, const struct ip_addr *source,
				       const struct ip_addr *to, bool v4)
{
	struct sockaddr_in own4 = { .sin_family = AF_INET };
	struct sockaddr_in6 own6 = { .sin6_family = AF_INET6 };
	struct ip_addr own = ip_addr_load(&node_address);
	int device = tunnel_ifindex;

	if (ip_addr_is_v4(&own) != ip_addr_is_v4(to))
		own = ip_addr_load(&node_other);
	own4.sin_addr.s_addr = ip_addr_to_v4(&own);
	__builtin_memcpy(&own6.sin6_addr, &own, sizeof(own));
	if (!ip_addr_equal(source, &own) &&
	    (ctx->sk->src_ip4 || (v4 ? bpf_bind(ctx, (struct sockaddr *)&own4, sizeof(own4))
				     : bpf_bind(ctx, (struct sockaddr *)&own6, sizeof(own6)))))
		return;
	bpf_setsockopt(ctx, SOL_SOCKET, SO_BINDTOIFINDEX, &device, sizeof(device));
}
