/* Chained mode: held_datagrams.h for the ports that kube-proxy and portmap serve.
 *
 * Only netfilter knows their backends. A datagram that asks for its backend therefore passes it with
 * a tag of origins.h, and is turned around where it would leave the stack for a pod. Conntrack takes
 * it for that pod's reply and restores its addresses, and the tag now names the pod. The client's
 * node drops it or sends it again, and conntrack then leads it to the same backend.
 *
 * Conntrack works on whole datagrams, so all fragments make the trip. */
#pragma once

#include "aliases.h"
#include "attempt_replies.h"
#include "drops.h"
#include "endpoints.h"
#include "net.h"
#include "nodes.h"
#include "origins.h"
#include "protocols.h"
#include "verdict.h"

/* The mark of a held datagram on its backend's veth. The backend's own policies do not apply to it. */
#define MARK_HELD 0xca00000c

/* Takes the place of a struct origin_note. */
struct source_note {
	__u64 written;
	struct ip_addr node;
};

_Static_assert(sizeof(struct source_note) == sizeof(struct origin_note), "they share a map");

/* Records that a node has masqueraded an asking datagram with an address that it does not publish,
 * so that the held one finds its way back. Returns false if that fails. */
__noinline int held_source_add(const struct packet *p, const struct ip_addr *node)
{
	struct source_note note = { .written = bpf_ktime_get_coarse_ns() };
	struct nat_tuple key = { .cluster = NOTE_SOURCE };

	if (!p || !node)
		return false;

	key.src = p->src;
	note.node = *node;
	return !bpf_map_update_elem(&origins, &key, &note, BPF_ANY);
}

/* Returns the underlay address of the node that has just used an address in that way, or NULL. */
static __always_inline const struct ip_addr *held_source_node(const struct ip_addr *a)
{
	const struct nat_tuple key = { .src = *a, .cluster = NOTE_SOURCE };
	const struct source_note *note = bpf_map_lookup_elem(&origins, &key);

	return note && bpf_ktime_get_coarse_ns() - note->written < ORIGIN_LIFETIME ? &note->node : NULL;
}

/* Swaps two adjacent fields of up to 16 bytes each. */
static __always_inline bool fields_swap(struct __sk_buff *skb, __u32 at, const __u32 size)
{
	__u8 both[2 * sizeof(struct ip_addr)];

	return !bpf_skb_load_bytes(skb, at, both, 2 * size) && !bpf_skb_store_bytes(skb, at, both + size, size, 0) &&
	       !bpf_skb_store_bytes(skb, at + size, both, size, 0);
}

/* Swaps the ends of a datagram or any of its fragments, which changes no checksum. Returns false for
 * another protocol. */
__noinline int datagram_turn(struct __sk_buff *skb)
{
	const __u32 transport = alias_transport(skb);

	if (transport && ((transport & 0xff) != IPPROTO_UDP || !fields_swap(skb, transport >> 8, sizeof(__be16))))
		return false;
	if (skb->protocol == bpf_htons(ETH_P_IP))
		return fields_swap(skb, ETH_HLEN + __builtin_offsetof(struct iphdr, saddr), sizeof(__be32));
	return fields_swap(skb, ETH_HLEN + __builtin_offsetof(struct ipv6hdr, saddr), sizeof(struct ip_addr));
}

/* A peer's datagram may exceed the MTU of the route back to it; see may_come_back_whole. */
static __always_inline bool allow_fragmentation(struct __sk_buff *skb)
{
	const __u32 at = ETH_HLEN + __builtin_offsetof(struct iphdr, frag_off);
	__be16 before, after;

	if (skb->protocol != bpf_htons(ETH_P_IP))
		return true;
	if (bpf_skb_load_bytes(skb, at, &before, sizeof(before)))
		return false;

	after = before & ~bpf_htons(IPV4_DONT_FRAGMENT);
	return !bpf_skb_store_bytes(skb, at, &after, sizeof(after), 0) &&
	       !bpf_l3_csum_replace(skb, ETH_HLEN + __builtin_offsetof(struct iphdr, check), before, after, sizeof(after));
}

/* Turns a datagram with an asking origin into a held one from a backend. Returns false if that fails. */
__noinline int held_origin_write(struct __sk_buff *skb, __u64 asking, __u32 backend)
{
	const __u32 transport = alias_transport(skb);
	__be16 port = 0;

	if (!datagram_turn(skb) || (transport && bpf_skb_load_bytes(skb, transport >> 8, &port, sizeof(port))))
		return false;
	if (!(origin_bits(asking) & ORIGIN_OWN_POD) && !allow_fragmentation(skb))
		return false;

	origin_set(skb, origin_make(ORIGIN_TAGGED | ORIGIN_HELD, (__u32)bpf_ntohs(port) << 16 | (backend & 0xffff)));
	return true;
}

/* Reports whether a packet on a pod's veth asks for its backend. A pod that gets its own datagram
 * back has called its own Service. */
static __always_inline bool asks_for_local_pod(const struct __sk_buff *skb)
{
	return chained_cluster && origin_asks(origin_get(skb)) && skb->ingress_ifindex != skb->ifindex;
}

/* Returns such a datagram to the stack. */
static __always_inline int hold_at_local_pod(struct __sk_buff *skb, const struct endpoint *ep)
{
	if (!held_origin_write(skb, origin_get(skb), ep->identity))
		return drop(skb, DROP_MALFORMED, INGRESS);
	return as_from_pod(skb, ep, MARK_HELD);
}

/* Does the same on the link to another node's pod. */
static __always_inline int hold_at_remote_pod(struct __sk_buff *skb, __u64 asking, __u32 backend)
{
	if (!held_origin_write(skb, asking, backend) || !fields_swap(skb, 0, ETH_ALEN))
		return drop(skb, DROP_MALFORMED, EGRESS);

	skb->mark = 0;
	return bpf_redirect(skb->ifindex, BPF_F_INGRESS);
}
