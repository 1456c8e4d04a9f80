/* Fragment tracking. Only the first fragment has ports, so they are saved for the others. */
#pragma once

#include "net.h"
#include "protocols.h"

/* Packets with fragments in flight. A packet's fragments arrive together, so few entries are
 * in use. Preallocated like every LRU map: 240 KiB per object that includes it. */
#define FRAGMENTED_MAX 2048

/* The maximum time between a packet's fragments, in ns. An older entry belongs to
 * another packet with the same ID. */
#define FRAGMENT_TIMEOUT 5000000000ULL

/* The IPv6 fragment header (RFC 8200, section 4.5). */
struct fragment_header {
	__u8 next;
	__u8 reserved;
	__be16 offset; /* and flags */
	__be32 id;
};

/* Identifies the packet that a fragment belongs to. */
struct fragment_key {
	struct ip_addr src;
	struct ip_addr dst;
	__u32 id;
	__u8 protocol;
	__u8 pad[3];
};

/* The information from a packet's first fragment. */
struct fragmented {
	__be16 ports[2]; /* 0 if its protocol has none */
	__u32 early; /* set if only later fragments have arrived, so the ports are unknown */
	__u64 seen; /* in ns since boot */
};

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, FRAGMENTED_MAX);
	__type(key, struct fragment_key);
	__type(value, struct fragmented);
} fragmented SEC(".maps");

/* A parsed fragment. */
struct fragment {
	struct fragment_key key;
	__u8 header_len; /* length of the IPv6 fragment header; 0 for IPv4 */
	__u16 offset; /* in bytes */
	__u32 early; /* set in a first fragment if others arrived before it */
};

static __always_inline bool fragmented_is_fresh(const struct fragmented *known)
{
	return known && bpf_ktime_get_coarse_ns() - known->seen < FRAGMENT_TIMEOUT;
}

static __always_inline bool fragment_parse(struct __sk_buff *skb, const struct packet *p, struct fragment *f)
{
	struct fragment_header v6;
	struct {
		__be16 id;
		__be16 offset;
	} v4;

	f->key = (struct fragment_key){ .src = p->src, .dst = p->dst };
	if (p->version == 6) {
		if (bpf_skb_load_bytes(skb, ETH_HLEN + p->header_len, &v6, sizeof(v6)))
			return false;
		f->key.id = v6.id;
		f->key.protocol = v6.next;
		f->offset = bpf_ntohs(v6.offset) & IPV6_FRAGMENT_OFFSET;
		f->header_len = sizeof(v6);
		return true;
	}
	if (bpf_skb_load_bytes(skb, ETH_HLEN + __builtin_offsetof(struct iphdr, id), &v4, sizeof(v4)))
		return false;
	f->key.id = v4.id;
	f->key.protocol = p->protocol;
	f->offset = (bpf_ntohs(v4.offset) & IPV4_FRAGMENT_OFFSET) * 8;
	f->header_len = 0;
	return true;
}
