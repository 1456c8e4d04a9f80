/* IP addresses and packet parsing, for both address families. */
#pragma once

#include <stdbool.h>
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

/* Continues with the hook's next program, and then the stack. It equals TCX_NEXT, so it
 * works with both tcx and clsact. */
#define PASS TC_ACT_UNSPEC

/* Hides a value from the optimizer, which would otherwise remove a bounds check that
 * the verifier needs, or merge loads that it requires to be separate. */
#define OPAQUE(x) asm volatile("" : "+r"(x))

#define SECOND 1000000000ULL /* in ns */

/* Fibonacci hashing, for caches in which a collision only costs time. */
static __always_inline __u32 hash_word(__u64 word, __u32 bits)
{
	return word * 0x9e3779b97f4a7c15ULL >> (64 - bits);
}

/* The address space that all clusters share. Map keys carry a cluster, so that clusters with
 * overlapping addresses can have spaces of their own. */
#define CLUSTER_MESH 0

/* An IPv6 address, or an IPv4 one as ::ffff:a.b.c.d. */
struct ip_addr {
	__u8 bytes[16];
} __attribute__((aligned(4)));

static __always_inline struct ip_addr ip_addr_v4(__be32 v4)
{
	struct ip_addr a = {};
	__be32 *words = (__be32 *)a.bytes;

	words[2] = bpf_htonl(0xffff);
	words[3] = v4;
	return a;
}

/* Returns the IPv4 address in an IPv4-mapped address. */
static __always_inline __be32 ip_addr_to_v4(const struct ip_addr *a)
{
	return ((const __be32 *)a->bytes)[3];
}

static __always_inline bool ip_addr_is_v4(const struct ip_addr *a)
{
	const __be32 *words = (const __be32 *)a->bytes;

	return !words[0] && !words[1] && words[2] == bpf_htonl(0xffff);
}

static __always_inline bool ip_addr_equal(const struct ip_addr *a, const struct ip_addr *b)
{
	const __be32 *x = (const __be32 *)a->bytes, *y = (const __be32 *)b->bytes;

	return x[0] == y[0] && x[1] == y[1] && x[2] == y[2] && x[3] == y[3];
}

/* Reports whether a equals a load-time constant. An unset constant matches nothing. */
static __always_inline bool ip_addr_is(const struct ip_addr *a, const volatile struct ip_addr *set)
{
	const volatile __be32 *x = (const volatile __be32 *)set->bytes;
	const __be32 *y = (const __be32 *)a->bytes;

	return (x[0] || x[1] || x[2] || x[3]) && x[0] == y[0] && x[1] == y[1] && x[2] == y[2] && x[3] == y[3];
}

/* Returns a copy of a load-time constant. */
static __always_inline struct ip_addr ip_addr_load(const volatile struct ip_addr *set)
{
	const volatile __be32 *words = (const volatile __be32 *)set->bytes;
	struct ip_addr a = {};
	__be32 *copy = (__be32 *)a.bytes;

	copy[0] = words[0];
	copy[1] = words[1];
	copy[2] = words[2];
	copy[3] = words[3];
	return a;
}

#define IP_FRAGMENT 0x3fff /* more fragments, or an offset */
#define IPV6_FRAGMENT 44 /* next header, RFC 8200 */

/* Reports whether the transport header directly follows: there are no options, and the
 * packet is no fragment. */
static __always_inline bool ipv4_is_plain(const struct iphdr *ip)
{
	return ip->ihl == sizeof(*ip) / 4 && !(ip->frag_off & bpf_htons(IP_FRAGMENT));
}

/* A BIG TCP packet is longer than this, and has a length of 0 in its header. */
#define IP_LEN_MAX 0xffff

/* The hop-by-hop header that Linux before 7.0 puts between IPv6 and TCP in such a
 * packet (RFC 2675). Segmentation removes it. */
struct jumbo {
	__u8 next;
	__u8 len; /* 0, for 8 bytes */
	__u8 option;
	__u8 option_len;
	__be32 payload_len;
};

#define IPV6_OPTION_JUMBO 0xc2

static __always_inline bool is_jumbo(const struct ipv6hdr *ip)
{
	return !ip->payload_len && ip->nexthdr == IPPROTO_HOPOPTS;
}

/* The parsed headers of an IP packet in an Ethernet frame. It holds no pointers, so it
 * stays valid when the packet is modified. */
struct packet {
	struct ip_addr src;
	struct ip_addr dst;
	__u8 mac[ETH_ALEN]; /* source MAC */
	__u16 len; /* of the IP packet, in bytes; IP_LEN_MAX for any larger one */
	__u8 version; /* 4 or 6 */
	/* The length of the IP header in bytes. It includes IPv4 options and struct
	 * jumbo, but no other IPv6 extension header. */
	__u8 header_len;
	__u8 protocol; /* the next header; an IPv6 extension header is passed through unparsed */
	__u8 hops; /* TTL or hop limit */
	bool fragment; /* only the first fragment has ports */
};

/* Loads a packet pointer with one instruction. Otherwise the compiler may keep the field's
 * address in a register, which the verifier rejects. */
#define PACKET_POINTER(skb, field) \
	({ \
		void *pointer; \
		asm volatile("%0 = *(u32 *)(%1 + %2)" \
			     : "=r"(pointer) \
			     : "r"(skb), "i"(__builtin_offsetof(struct __sk_buff, field))); \
		pointer; \
	})

/* These two bound the linear area. */
static __always_inline void *packet_start(const struct __sk_buff *skb)
{
	return PACKET_POINTER(skb, data);
}

static __always_inline void *packet_end(const struct __sk_buff *skb)
{
	return PACKET_POINTER(skb, data_end);
}

/* Makes the first len bytes of the packet linear, and returns their address or NULL. */
static __always_inline void *packet_pull(struct __sk_buff *skb, __u32 len)
{
	void *data = packet_start(skb);

	if (data + len <= packet_end(skb))
		return data;
	if (bpf_skb_pull_data(skb, len))
		return NULL;
	data = packet_start(skb);
	return data + len <= packet_end(skb) ? data : NULL;
}

/* Returns the address of len bytes at an offset, or NULL if they are not in the linear
 * area. Hot paths try this before a helper; see "Cost" in README.md. */
static __always_inline void *packet_at(const struct __sk_buff *skb, __u64 offset, __u32 len)
{
	void *at;

	OPAQUE(offset);
	if (offset > 0x1ff)
		return NULL;
	at = packet_start(skb) + offset;
	return at + len <= packet_end(skb) ? at : NULL;
}

/* Returns the length of the IP packet, given the one in its header. It has no
 * branch, because each would double the verifier's work in every program. */
static __always_inline __u16 packet_length(const struct __sk_buff *skb, __u32 stated)
{
	__u64 room = (__u64)(ETH_HLEN + IP_LEN_MAX) - skb->len;

	asm volatile("%0 s>>= 63" : "+r"(room)); /* all ones if the packet is larger */
	return stated | room;
}

static __always_inline bool packet_parse_v4(struct __sk_buff *skb, struct packet *p)
{
	struct ethhdr *eth = packet_pull(skb, ETH_HLEN + sizeof(struct iphdr));
	struct iphdr *ip = (void *)(eth + 1);

	if (!eth || ip->version != 4 || ip->ihl < 5)
		return false;
	__builtin_memcpy(p->mac, eth->h_source, ETH_ALEN);
	p->src = ip_addr_v4(ip->saddr);
	p->dst = ip_addr_v4(ip->daddr);
	p->len = packet_length(skb, bpf_ntohs(ip->tot_len));
	p->version = 4;
	p->header_len = ip->ihl * 4;
	p->protocol = ip->protocol;
	p->hops = ip->ttl;
	p->fragment = ip->frag_off & bpf_htons(IP_FRAGMENT);
	return true;
}

/* Reports whether a hop-by-hop header is BIG TCP's. It is a global function to
 * keep the header off its callers' stacks. */
__noinline int jumbo_precedes_tcp(struct __sk_buff *skb)
{
	struct jumbo jumbo;

	return !bpf_skb_load_bytes(skb, ETH_HLEN + sizeof(struct ipv6hdr), &jumbo, sizeof(jumbo)) &&
	       jumbo.next == IPPROTO_TCP && !jumbo.len && jumbo.option == IPV6_OPTION_JUMBO;
}

static __always_inline bool packet_parse_v6(struct __sk_buff *skb, struct packet *p)
{
	struct ethhdr *eth = packet_pull(skb, ETH_HLEN + sizeof(struct ipv6hdr));
	struct ipv6hdr *ip = (void *)(eth + 1);

	if (!eth || ip->version != 6)
		return false;
	__builtin_memcpy(p->mac, eth->h_source, ETH_ALEN);
	__builtin_memcpy(&p->src, &ip->saddr, sizeof(p->src));
	__builtin_memcpy(&p->dst, &ip->daddr, sizeof(p->dst));
	p->len = packet_length(skb, sizeof(*ip) + bpf_ntohs(ip->payload_len));
	p->version = 6;
	p->header_len = sizeof(*ip);
	p->protocol = ip->nexthdr;
	p->hops = ip->hop_limit;
	p->fragment = ip->nexthdr == IPV6_FRAGMENT;
	/* As part of the IP header, it needs no case in any program. */
	if (is_jumbo(ip) && jumbo_precedes_tcp(skb)) {
		p->header_len += sizeof(struct jumbo);
		p->protocol = IPPROTO_TCP;
	}
	return true;
}

/* Reports whether a packet belongs to a VLAN, and so to another network. The kernel
 * treats VLAN ID 0 as untagged. */
static __always_inline bool packet_has_vlan(const struct __sk_buff *skb)
{
	return skb->vlan_present && (skb->vlan_tci & 0x0fff);
}

static __always_inline bool packet_is_ip(const struct __sk_buff *skb)
{
	return skb->protocol == bpf_htons(ETH_P_IP) || skb->protocol == bpf_htons(ETH_P_IPV6);
}

/* Reads the headers, pulling them into the linear area if necessary. Returns false if
 * the packet is too short, or its IP version does not match the EtherType. */
static __always_inline bool packet_parse(struct __sk_buff *skb, struct packet *p)
{
	if (skb->protocol == bpf_htons(ETH_P_IP))
		return packet_parse_v4(skb, p);
	return packet_parse_v6(skb, p);
}

/* Decrements the TTL or hop limit. Returns false, and leaves the packet unchanged, if
 * it would reach 0. Invalidates packet pointers.
 *
 * The IPv4 checksum is updated as in RFC 1141, so the sum over the packet is unchanged.
 * IPv6 has no header checksum, so skb->csum must be updated. Otherwise, where the
 * kernel has computed that sum itself, as for VXLAN over IPv6, it would find the L4
 * checksum wrong. */
static __always_inline bool packet_decrement_ttl(struct __sk_buff *skb, const struct packet *p)
{
	struct iphdr *v4 = packet_start(skb) + ETH_HLEN;
	const __u8 hops = p->hops - 1;
	__u32 check;

	if (p->hops <= 1)
		return false;
	if (p->version == 6)
		return !bpf_skb_store_bytes(skb, ETH_HLEN + __builtin_offsetof(struct ipv6hdr, hop_limit), &hops,
					    sizeof(hops), BPF_F_RECOMPUTE_CSUM);
	if ((void *)(v4 + 1) > packet_end(skb))
		return false;
	check = v4->check + bpf_htons(0x0100);
	v4->check = (__u16)(check + (check >= 0xffff));
	v4->ttl--;
	return true;
}

/* Matches neighbor discovery, router discovery and multicast reports, which every
 * kernel sends when a link comes up. They stay on the link, and indicate no problem. */
static __always_inline bool packet_is_link_local(const struct packet *p)
{
	const __u8 *dst = p->dst.bytes;

	return p->version == 6 &&
	       ((dst[0] == 0xff && (dst[1] & 0x0f) <= 2) || (dst[0] == 0xfe && (dst[1] & 0xc0) == 0x80));
}

/* Reports whether an ICMP type is an error that quotes a packet: destination
 * unreachable, time exceeded, parameter problem or, for IPv6, packet too big. */
static __always_inline bool icmp_is_error(bool v4, __u8 type)
{
	return v4 ? type == 3 || type == 11 || type == 12 : type >= 1 && type <= 4;
}
