/* Alias IPs: stateless translation for pods whose cluster's CIDR overlaps another's. In
 * the tunnel, a packet has the real addresses of both ends. Its destination is
 * translated to the real address on entry, and its source to the local alias on exit,
 * so all other maps hold only aliases. */
#pragma once

#include <linux/tcp.h>
#include <linux/udp.h>

#include "alias_ranges.h"
#include "dual_ranges.h"
#include "net.h"
#include "nodes.h"
#include "protocols.h"

struct node_aliases {
	struct alias v4;
	struct alias v6;
};

/* For nodes with NODE_ALIASED, by underlay address. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, NODES_MAX / 3);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct node_key);
	__type(value, struct node_aliases);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} aliases SEC(".maps");

/* More extension headers than a legitimate packet has (RFC 8200, section 4.1). */
#define ALIAS_EXTENSIONS 8

/* Returns the L4 header's offset << 8 | its protocol, or 0 if there is none, as in
 * later fragments. It is a global function so that the verifier checks the loop only
 * once. */
__noinline int alias_transport(struct __sk_buff *skb)
{
	__u32 at = ETH_HLEN + sizeof(struct ipv6hdr);
	__u8 head[10], next;

	if (bpf_skb_load_bytes(skb, ETH_HLEN, head, sizeof(head)))
		return 0;
	if (skb->protocol == bpf_htons(ETH_P_IP))
		return (head[6] & 0x1f) || head[7] ? 0 : (ETH_HLEN + (head[0] & 0x0f) * 4) << 8 | head[9];
	next = head[__builtin_offsetof(struct ipv6hdr, nexthdr)];
	for (int i = 0; i < ALIAS_EXTENSIONS; i++) {
		if (next != IPPROTO_HOPOPTS && next != IPPROTO_ROUTING && next != IPPROTO_DSTOPTS &&
		    next != IPPROTO_FRAGMENT)
			return at << 8 | next;
		if (bpf_skb_load_bytes(skb, at, head, 4) || (next == IPPROTO_FRAGMENT && (head[2] || (head[3] & 0xf8))))
			return 0;
		at += next == IPPROTO_FRAGMENT ? 8 : (head[1] + 1) * 8;
		next = head[0];
	}
	return 0;
}

/* Translates the source or destination in the IP header at offset ip, if it has an
 * alias, and updates the IPv4 header checksum. Returns the checksum difference, or a
 * negative number if the packet is too short. If alias is NULL, it is looked up in the
 * cluster's ranges, with to_local as the enum range_view. */
static __always_inline __s64 alias_rewrite(struct __sk_buff *skb, const struct alias *alias, __u8 cluster, bool v4,
					   __u8 to_local, __u32 ip, bool source, __u64 flags)
{
	const __u32 len = v4 ? 4 : 16, first = v4 ? 3 : 0;
	const __u32 at = ip +
			 (v4 ? __builtin_offsetof(struct iphdr, saddr) : __builtin_offsetof(struct ipv6hdr, saddr)) +
			 (source ? 0 : len);
	struct ip_addr address = ip_addr_v4(0);
	__be32 *words = (__be32 *)address.bytes;
	const __be32 *from, *to, *mask;
	__s64 sum;

	if (bpf_skb_load_bytes(skb, at, words + first, len))
		return -1;
	if (!alias) {
		const struct range *range = range_lookup(cluster, to_local, &address);

		if (!range)
			return 0;
		alias = &range->alias;
	}
	from = (const __be32 *)(to_local ? &alias->real : &alias->local);
	to = (const __be32 *)(to_local ? &alias->local : &alias->real);
	mask = (const __be32 *)&alias->mask;
	for (int i = first; i < 4; i++) {
		if ((words[i] & mask[i]) != from[i])
			return 0;
		words[i] ^= from[i] ^ to[i];
	}
	sum = bpf_csum_diff((__be32 *)from + first, len, (__be32 *)to + first, len, 0);
	if (bpf_skb_store_bytes(skb, at, words + first, len, v4 ? 0 : flags) ||
	    (v4 && bpf_l3_csum_replace(skb, ip + __builtin_offsetof(struct iphdr, check), 0, sum, 0)))
		return -1;
	return sum;
}

/* Translates the packet quoted in an ICMP error, which traveled in the opposite
 * direction. Its TCP or UDP checksum is left alone: receivers ignore it, and it may be
 * truncated. */
static __always_inline bool alias_quoted(struct __sk_buff *skb, const struct alias *alias, __u8 cluster, bool v4,
					 __u8 to_local, __u32 icmp)
{
	__s64 sum;
	__u8 type;

	if (bpf_skb_load_bytes(skb, icmp, &type, sizeof(type)))
		return false;
	if (!icmp_is_error(v4, type))
		return true;
	sum = alias_rewrite(skb, alias, cluster, v4, to_local, icmp + ICMP_LEN, !to_local, 0);
	/* In IPv4, the quoted header checksum cancels out the address change. */
	return sum >= 0 && (v4 || !bpf_l4_csum_replace(skb, icmp + ICMP_CHECK, 0, sum, 0));
}

static __always_inline bool alias_packet(struct __sk_buff *skb, const struct alias *alias, __u8 cluster, bool v4,
					 __u8 to_local, __u32 transport)
{
	/* See nat_replace_addresses for why BPF_F_RECOMPUTE_CSUM is needed. */
	const __s64 sum = alias_rewrite(skb, alias, cluster, v4, to_local, ETH_HLEN, to_local, BPF_F_RECOMPUTE_CSUM);
	const __u32 at = transport >> 8;

	if (sum < 0)
		return false;
	/* The protocols whose checksum covers the addresses. */
	switch (transport & 0xff) {
	case IPPROTO_TCP:
		return !bpf_l4_csum_replace(skb, at + __builtin_offsetof(struct tcphdr, check), 0, sum,
					    BPF_F_PSEUDO_HDR);
	case IPPROTO_UDP:
	case IPPROTO_UDPLITE:
		return !bpf_l4_csum_replace(skb, at + __builtin_offsetof(struct udphdr, check), 0, sum,
					    BPF_F_PSEUDO_HDR | BPF_F_MARK_MANGLED_0);
	case IPPROTO_DCCP:
		return !bpf_l4_csum_replace(skb, at + __builtin_offsetof(struct udphdr, check), 0, sum,
					    BPF_F_PSEUDO_HDR);
	case IPPROTO_ICMPV6:
		return v4 || (!bpf_l4_csum_replace(skb, at + ICMP_CHECK, 0, sum, BPF_F_PSEUDO_HDR) &&
			      alias_quoted(skb, alias, cluster, v4, to_local, at));
	case IPPROTO_ICMP:
		return !v4 || alias_quoted(skb, alias, cluster, v4, to_local, at);
	default:
		return true;
	}
}

static __always_inline const struct node_aliases *aliases_of(const struct ip_addr *node)
{
	struct node_key key;

	if (!node)
		return NULL;
	key.address = *node; /* Linux 6.1 rejects a global function's argument as a map key. */
	return bpf_map_lookup_elem(&aliases, &key);
}

/* Translates a packet by its node's aliases. Returns 0 on success. It is a global
 * function so that it is verified only once. */
__noinline int alias_translate(struct __sk_buff *skb, const struct ip_addr *node, __u32 to_local, __u32 transport)
{
	const struct node_aliases *entry = aliases_of(node);

	if (!entry)
		return 1;
	if (skb->protocol == bpf_htons(ETH_P_IP))
		return !alias_packet(skb, &entry->v4, 0, true, to_local, transport);
	return !alias_packet(skb, &entry->v6, 0, false, to_local, transport);
}

/* Like alias_translate, but by a cluster's ranges. */
__noinline int range_translate(struct __sk_buff *skb, __u32 cluster, __u32 to_local, __u32 transport)
{
	if (skb->protocol == bpf_htons(ETH_P_IP))
		return !alias_packet(skb, NULL, cluster, true, to_local, transport);
	return !alias_packet(skb, NULL, cluster, false, to_local, transport);
}

/* The fast path for most traffic, IPv4 TCP without IP options: two helper calls instead
 * of eight. Returns a negative number for other packets, and leaves them unchanged. If
 * cluster is not 0, that cluster's ranges are used. */
__noinline int alias_translate_tcp4(struct __sk_buff *skb, const struct ip_addr *node, __u32 cluster, __u32 to_local)
{
	struct iphdr *ip = packet_start(skb) + ETH_HLEN;
	const struct alias *alias;
	__be32 from, to, old, new;
	__u32 sum;

	if (skb->protocol != bpf_htons(ETH_P_IP) || (void *)(ip + 1) > packet_end(skb))
		return -1;
	if (ip->ihl != sizeof(*ip) / 4 || ip->protocol != IPPROTO_TCP ||
	    (ip->frag_off & bpf_htons(IPV4_FRAGMENT_OFFSET)))
		return -1;
	old = to_local ? ip->saddr : ip->daddr;
	if (cluster) {
		const struct ip_addr address = ip_addr_v4(old);
		const struct range *range = range_lookup(cluster, to_local, &address);

		if (!range)
			return 0;
		alias = &range->alias;
	} else {
		const struct node_aliases *entry = aliases_of(node);

		if (!entry)
			return 1;
		alias = &entry->v4;
	}
	from = ip_addr_to_v4(to_local ? &alias->real : &alias->local);
	to = ip_addr_to_v4(to_local ? &alias->local : &alias->real);
	if (from == to || (old & ip_addr_to_v4(&alias->mask)) != from)
		return 0;
	new = old ^ from ^ to;
	if (to_local)
		ip->saddr = new;
	else
		ip->daddr = new;
	/* RFC 1624, equation 3. The sum over the header is unchanged, so skb->csum stays valid. */
	sum = (__u16)~ip->check + (~old >> 16) + (__u16)~old + (new >> 16) + (__u16)new;
	sum = (__u16)sum + (sum >> 16);
	ip->check = ~(sum + (sum >> 16));
	return bpf_l4_csum_replace(skb, ETH_HLEN + sizeof(*ip) + __builtin_offsetof(struct tcphdr, check), old, new,
				   BPF_F_PSEUDO_HDR | sizeof(new)) != 0;
}

static __always_inline bool alias_apply(struct __sk_buff *skb, const struct node *node, bool to_local)
{
	int failed;

	if (!(node->flags & (NODE_ALIASED | NODE_RANGES)))
		return true;
	if (node->flags & NODE_DUAL) {
		const __u32 transport = alias_transport(skb);

		if (to_local)
			return !range_translate(skb, node->cluster, dual_view(skb, node->cluster, transport), transport);
		dual_remember(skb, node->cluster, transport);
	}
	failed = alias_translate_tcp4(skb, &node->address, node->flags & NODE_RANGES ? node->cluster : 0, to_local);
	if (failed >= 0)
		return !failed;
	if (node->flags & NODE_RANGES)
		return !range_translate(skb, node->cluster, to_local, alias_transport(skb));
	return !alias_translate(skb, &node->address, to_local, alias_transport(skb));
}

/* Translates the destination of a packet to a node to the real address. Returns false
 * if the packet must be dropped. Invalidates packet pointers. */
static __always_inline bool alias_to_real(struct __sk_buff *skb, const struct node *node)
{
	return alias_apply(skb, node, false);
}

/* Like alias_to_real, but translates the source of a packet from a node to its alias. */
static __always_inline bool alias_to_local(struct __sk_buff *skb, const struct node *node)
{
	return alias_apply(skb, node, true);
}
