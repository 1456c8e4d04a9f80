/* Pods that work at both their real IP and an alias, while a connection between clusters
 * switches from one to the other. The tunnel carries real IPs, so the receiver must find
 * out which source a packet's connection expects. */
#pragma once

#include "alias_ranges.h"
#include "conn_tuple.h"
#include "endpoints.h"
#include "lazy_map.h"
#include "net.h"
#include "protocols.h"
#include "socket_state.h"

#define DUAL_PEERS_MAX (64 * 1024)

/* By outgoing tuple with the real destination: the address that the local end last sent
 * to. A connection that has a socket in this kernel does not depend on its entry. */
LAZY_MAP(dual_peers, BPF_MAP_TYPE_LRU_HASH, 0, DUAL_PEERS_MAX, struct nat_tuple, struct ip_addr);

/* Fills in a zeroed tuple with the local end as its source. transport is the result of
 * alias_transport. */
static __always_inline bool dual_tuple(struct __sk_buff *skb, __u32 transport, bool outgoing, struct nat_tuple *t)
{
	struct ip_addr *src = outgoing ? &t->src : &t->dst, *dst = outgoing ? &t->dst : &t->src;
	const __u32 v4 = ETH_HLEN + __builtin_offsetof(struct iphdr, saddr);
	const __u32 v6 = ETH_HLEN + __builtin_offsetof(struct ipv6hdr, saddr);

	if (skb->protocol == bpf_htons(ETH_P_IP)) {
		((__be32 *)src->bytes)[2] = ((__be32 *)dst->bytes)[2] = bpf_htonl(0xffff);
		if (bpf_skb_load_bytes(skb, v4, &src->bytes[12], 4) ||
		    bpf_skb_load_bytes(skb, v4 + 4, &dst->bytes[12], 4))
			return false;
	} else if (bpf_skb_load_bytes(skb, v6, src, 16) || bpf_skb_load_bytes(skb, v6 + 16, dst, 16)) {
		return false;
	}
	t->protocol = transport;
	if (t->protocol != IPPROTO_TCP && t->protocol != IPPROTO_UDP && t->protocol != IPPROTO_SCTP)
		return true;
	return !bpf_skb_load_bytes(skb, transport >> 8, outgoing ? &t->sport : &t->dport, 2) &&
	       !bpf_skb_load_bytes(skb, (transport >> 8) + 2, outgoing ? &t->dport : &t->sport, 2);
}

static __always_inline void dual_save(const struct nat_tuple *t, const struct ip_addr *local)
{
	const struct ip_addr *saved = lazy_lookup(&dual_peers_slot, t);

	if (!saved || !ip_addr_equal(saved, local))
		lazy_update(&dual_peers_slot, t, local, BPF_ANY);
}

/* Records the destination of a packet to a cluster, before it is translated. Returns 0. */
__noinline int dual_remember(struct __sk_buff *skb, __u32 cluster, __u32 transport)
{
	struct nat_tuple t = {};
	struct ip_addr local;

	if (!transport || !dual_tuple(skb, transport, true, &t))
		return 0;
	local = t.dst;
	if (range_map(cluster, VIEW_REAL, &t.dst))
		dual_save(&t, &local);
	return 0;
}

/* Returns the network namespace of a local address, for socket_state. */
static __noinline int dual_netns(const struct ip_addr *a)
{
	const struct endpoint *ep = endpoint_lookup(a);

	return ep ? (int)ep->netns - 1 : OWN_NETNS;
}

/* Returns the enum range_view for the source of a packet from a cluster. */
__noinline int dual_view(struct __sk_buff *skb, __u32 cluster, __u32 transport)
{
	const bool tcp = (__u8)transport == IPPROTO_TCP, udp = (__u8)transport == IPPROTO_UDP;
	const struct ip_addr *saved;
	struct nat_tuple t = {};
	struct ip_addr address;
	__u8 flags = 0;
	int view;

	if (tcp)
		bpf_skb_load_bytes(skb, (transport >> 8) + TCP_FLAGS, &flags, sizeof(flags));
	if ((flags & (TCP_SYN | TCP_ACK)) == TCP_SYN || !dual_tuple(skb, transport, false, &t))
		return VIEW_LOCAL;
	saved = lazy_lookup(&dual_peers_slot, &t);
	address = t.dst;
	for (view = VIEW_OLD; view <= VIEW_NEW; view++) {
		t.dst = address;
		if (!range_map(cluster, view, &t.dst))
			return VIEW_LOCAL;
		if (saved ? ip_addr_equal(saved, &t.dst)
			  : (tcp || udp) && socket_is_open(socket_state(skb, &t, dual_netns(&t.src), true)))
			break;
	}
	/* An unknown TCP connection has been idle since before the switch, and ends in a
	 * sandbox or in NAT. */
	if (view > VIEW_NEW)
		view = tcp && !saved ? VIEW_OLD : VIEW_LOCAL;
	if (!tcp && transport) { /* Later fragments need the same source. */
		t.dst = address;
		t.sport = t.dport = t.protocol = 0;
		if (range_map(cluster, view, &address))
			dual_save(&t, &address);
	}
	return view;
}
