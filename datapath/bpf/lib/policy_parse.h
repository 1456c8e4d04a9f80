/* Parses a packet's connection tuple for policies, including behind IPv6 extension
 * headers and in fragments. */
#pragma once

#include <linux/tcp.h>

#include "fragments.h"
#include "nat.h"
#include "nat_packet.h"
#include "net.h"
#include "protocols.h"

struct transport {
	/* Both ports of an echo are its identifier. */
	struct nat_packet n;
	__u8 protocol; /* the outer protocol, also for an ICMP error */
	__u8 type; /* ICMP type */
	__u8 opens; /* a SYN or an echo request */
	__u8 untracked; /* it creates no connection entry */
	__u8 fragmented, later_fragment;
	struct fragment_key fragment;
};

static __always_inline bool has_ports(__u8 protocol)
{
	return protocol == IPPROTO_TCP || protocol == IPPROTO_UDP || protocol == IPPROTO_SCTP;
}

static __always_inline bool is_icmp(__u8 protocol)
{
	return protocol == IPPROTO_ICMP || protocol == IPPROTO_ICMPV6;
}

/* Skips IPv6 extension headers. Returns 0 if the packet hides its destination, with too
 * many of them or with a routing header. */
__noinline int transport_skip(struct __sk_buff *skb, struct transport *t)
{
	struct extension ext;

	for (int i = 0; t && i < EXTENSIONS_MAX; i++) {
		const __u8 next = t->protocol;

		if (t->later_fragment || (next != IPPROTO_HOPOPTS && next != IPPROTO_DSTOPTS &&
					  next != IPPROTO_FRAGMENT && next != IPPROTO_AH))
			return next != IPPROTO_ROUTING;
		if (bpf_skb_load_bytes(skb, t->n.ports, &ext, sizeof(ext)))
			return 0;
		t->protocol = ext.next;
		if (next != IPPROTO_FRAGMENT) {
			t->n.ports += next == IPPROTO_AH ? (ext.len + 2) * 4 : (ext.len + 1) * 8;
			continue;
		}
		if (t->fragmented)
			return 0;
		t->n.ports += sizeof(ext);
		t->fragmented = true;
		t->later_fragment = (ext.offset & bpf_htons(IPV6_FRAGMENT_OFFSET)) != 0;
		t->fragment.id = ext.id;
		t->fragment.protocol = ext.next;
	}
	return 0;
}

static __always_inline bool transport_parse_icmp(struct __sk_buff *skb, const struct packet *p, struct transport *t)
{
	const bool v4 = p->version == 4;
	struct nat_packet *n = &t->n;
	__be16 words[4];

	if (bpf_skb_load_bytes(skb, n->ports, words, sizeof(words)))
		return false;
	t->type = bpf_ntohs(words[0]) >> 8;
	t->opens = t->type == (v4 ? ECHO_REQUEST_V4 : ECHO_REQUEST_V6);
	t->untracked = !t->opens;
	if (t->opens || t->type == (v4 ? ECHO_REPLY_V4 : ECHO_REPLY_V6)) {
		n->tuple.sport = n->tuple.dport = words[2];
	} else if (!nat_is_error(skb, p) || !nat_parse_quoted(skb, p, n) ||
		   bpf_skb_load_bytes(skb, n->ports, words, sizeof(words)) || !ip_addr_equal(&n->tuple.dst, &p->dst)) {
		__builtin_memset(&n->tuple, 0, sizeof(n->tuple)); /* matches no connection */
	} else if (has_ports(n->tuple.protocol)) {
		n->tuple.sport = words[1];
		n->tuple.dport = words[0];
	} else if (is_icmp(n->tuple.protocol)) {
		n->tuple.sport = n->tuple.dport = words[2];
	}
	return true;
}

/* Later fragments get the ports of the first one, or none if they arrive before it. */
static __always_inline void transport_share_ports(struct transport *t)
{
	struct nat_tuple *tuple = &t->n.tuple;
	const struct fragmented first = { .ports = { tuple->sport, tuple->dport }, .seen = bpf_ktime_get_coarse_ns() },
				*known;
	struct fragment_key key = t->fragment;

	key.src = t->n.outer.src;
	key.dst = t->n.outer.dst;
	if (!t->later_fragment) {
		bpf_map_update_elem(&fragmented, &key, &first, BPF_ANY);
		return;
	}
	t->n.ports = 0;
	t->untracked = true;
	known = bpf_map_lookup_elem(&fragmented, &key);
	if (fragmented_is_fresh(known)) {
		tuple->sport = known->ports[0];
		tuple->dport = known->ports[1];
	}
}

/* Returns 0 for a malformed packet. */
__noinline int transport_parse(struct __sk_buff *skb, const struct packet *p, struct transport *t)
{
	struct nat_packet *n;
	__be16 v4[2];

	if (!p || !t)
		return 0;
	n = &t->n;
	__builtin_memset(t, 0, sizeof(*t));
	n->version = p->version;
	n->outer.src = n->tuple.src = p->src;
	n->outer.dst = n->tuple.dst = p->dst;
	n->ports = ETH_HLEN + p->header_len;
	t->protocol = p->protocol;
	if (p->version == 6) {
		if (ip_addr_is_v4(&p->src) || ip_addr_is_v4(&p->dst) || !transport_skip(skb, t))
			return 0;
	} else if (p->fragment) {
		if (bpf_skb_load_bytes(skb, ETH_HLEN + __builtin_offsetof(struct iphdr, id), v4, sizeof(v4)))
			return 0;
		t->fragmented = true;
		t->later_fragment = (v4[1] & bpf_htons(IPV4_FRAGMENT_OFFSET)) != 0;
		t->fragment.id = v4[0];
		t->fragment.protocol = p->protocol;
	}
	n->tuple.protocol = t->protocol;
	if (!t->later_fragment) {
		/* The fields read here must be in this fragment, and not in padding
		 * after it (RFC 1858). */
		if (t->fragmented && n->ports + sizeof(struct tcphdr) > ETH_HLEN + p->len)
			return 0;
		if (has_ports(t->protocol) &&
		    !ports_load(skb, n->ports, t->protocol == IPPROTO_TCP, &n->tuple.sport, &n->flags))
			return 0;
		t->opens = (n->flags & (TCP_SYN | TCP_ACK)) == TCP_SYN;
		if (is_icmp(t->protocol) && !transport_parse_icmp(skb, p, t))
			return 0;
	}
	if (t->fragmented)
		transport_share_ports(t);
	return 1;
}
