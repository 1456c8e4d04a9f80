/* Keeps the mesh and the host's other networks apart, on every interface but lo and our own.
 *
 * Packets for the tunnel never leave elsewhere, even if their route is gone. A joined host
 * neither forwards for its neighbors nor shows them the mesh's addresses, even if its nftables
 * rules are gone; see tunnel/host/hostguard.go. */
#pragma once

#include "addresses.h"
#include "alias_ranges.h"
#include "drops.h"
#include "handover_stage.h"
#include "host_addresses.h"
#include "identity.h"
#include "net.h"
#include "nodes.h"
#include "pod_side.h"
#include "protocols.h"

/* Set on a joined host. */
volatile const __u8 guarded_host = 0;

/* A bit of skb->tc_index, next to NO_PEER_REQUEST. The packet may be for the host, which only
 * the stack can tell, but must not be forwarded to another interface. */
#define HOST_ONLY 0x0100

#define GUARD_ENTRIES_MAX (16 * 1024)
#define GUARD_CONTACTS_MAX 4096

enum guard_kind {
	GUARD_LINK, /* The first word of the address is an interface's index. */
	GUARD_INTERNAL, /* addresses that only the mesh and the host itself may use */
	GUARD_ROUTED, /* sources that the administrator routes to pods */
};

enum guard_flag {
	/* The interface has only the host's containers and VMs, which may use the mesh. */
	GUARD_GUESTS = 1,
	/* It forwards that family only for Causeway's sake. */
	GUARD_BORROWED4 = 2,
	GUARD_BORROWED6 = 4,
	/* A container runtime may forward IPv6 that is addressed to the host. */
	GUARD_PUBLISHES6 = 8,
};

/* Prefix lengths count as in addresses.h. */
struct guard_key {
	__u32 prefix_len;
	__u32 kind; /* enum guard_kind */
	struct ip_addr address;
};

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, GUARD_ENTRIES_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct guard_key);
	__type(value, __u32); /* enum guard_flag */
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} host_guard SEC(".maps");

struct ip_ends {
	struct ip_addr src;
	struct ip_addr dst;
};

/* Whom pods and containers have contacted from their own address, which replies may then use. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, GUARD_CONTACTS_MAX);
	__type(key, struct ip_ends);
	__type(value, __u8);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} guard_contacts SEC(".maps");

/* Reads the addresses of the IP header at an offset. */
static __always_inline bool ip_ends_load(struct __sk_buff *skb, __u32 offset, struct ip_ends *ends)
{
	const struct iphdr *linear;
	__be32 v4[2];

	if (skb->protocol == bpf_htons(ETH_P_IPV6))
		return !bpf_skb_load_bytes(skb, offset + __builtin_offsetof(struct ipv6hdr, saddr), ends, sizeof(*ends));
	if (skb->protocol != bpf_htons(ETH_P_IP))
		return false;

	linear = packet_at(skb, offset, sizeof(*linear));
	if (linear) {
		v4[0] = linear->saddr;
		v4[1] = linear->daddr;
	} else if (bpf_skb_load_bytes(skb, offset + __builtin_offsetof(struct iphdr, saddr), v4, sizeof(v4))) {
		return false;
	}
	ends->src = ip_addr_v4(v4[0]);
	ends->dst = ip_addr_v4(v4[1]);
	return true;
}

static __noinline bool guard_lists(enum guard_kind kind, const struct ip_addr *a)
{
	const struct guard_key key = { .prefix_len = ADDRESS_FULL_PREFIX, .kind = kind, .address = *a };

	return bpf_map_lookup_elem(&host_guard, &key);
}

/* Returns an interface's flags, or a negative number if it is not guarded. */
__noinline int guard_flags(__u32 link)
{
	struct guard_key key = { .prefix_len = ADDRESS_FULL_PREFIX, .kind = GUARD_LINK };
	const __u32 *flags;

	*(__u32 *)key.address.bytes = link;
	flags = bpf_map_lookup_elem(&host_guard, &key);
	return flags ? *flags & 0xff : -1;
}

/* Returns the node to which only the tunnel leads an address, or NULL. That holds for pods and
 * aliases, unless a primary plugin or Cilium's ClusterMesh carries their packets too. */
static __always_inline const struct node *tunnel_only_node(const struct ip_addr *a)
{
	const struct address *address = address_lookup(a);
	const struct range *range;

	if (!address || address->kind != ADDRESS_REMOTE || address->owner == chained_cluster || in_both_meshes(a))
		return NULL;
	if (address->identity && identity_is_reserved(address->identity)) {
		range = range_lookup(address->owner, VIEW_REAL, a);
		if (!range || ip_addr_equal(&range->alias.local, &range->alias.real))
			return NULL;
	}
	return node_lookup(&address->tunnel);
}

/* Reports whether a packet that the stack has routed past the tunnel had to be encrypted.
 * A primary plugin may route its pods' replies by their source, which is right: see foreign_nat.h. */
__noinline int escapes_tunnel(struct __sk_buff *skb, __u32 offset)
{
	const struct node *node;
	struct ip_ends ends;

	if ((chained_cluster && skb->ingress_ifindex) || packet_has_vlan(skb) || !ip_ends_load(skb, offset, &ends))
		return false;
	node = tunnel_only_node(&ends.dst);
	return node && node->mode != NODE_PLAIN;
}

/* Reports whether a packet, with its IP header at an offset, responds to one in guard_contacts. */
__noinline int guard_is_reply(struct __sk_buff *skb, __u32 offset)
{
	const bool v4 = skb->protocol == bpf_htons(ETH_P_IP);
	const __u32 icmp_header_len = 8;
	struct ip_ends ends, request;
	__u8 header[10], protocol, byte;

	if (!ip_ends_load(skb, offset, &ends) || bpf_skb_load_bytes(skb, offset, header, sizeof(header)))
		return false;
	protocol = v4 ? header[__builtin_offsetof(struct iphdr, protocol)]
		      : header[__builtin_offsetof(struct ipv6hdr, nexthdr)];
	offset += v4 ? (header[0] & 0x0f) * 4 : sizeof(struct ipv6hdr);
	request.src = ends.dst;
	request.dst = ends.src;

	if (protocol == IPPROTO_TCP && !bpf_skb_load_bytes(skb, offset + TCP_FLAGS, &byte, 1) &&
	    (byte & (TCP_SYN | TCP_ACK)) == TCP_SYN)
		return false;
	/* Any router may send an error, which quotes the request. */
	if (protocol == (v4 ? IPPROTO_ICMP : IPPROTO_ICMPV6) && !bpf_skb_load_bytes(skb, offset, &byte, 1) &&
	    icmp_is_error(v4, byte) &&
	    (!ip_ends_load(skb, offset + icmp_header_len, &request) || !ip_addr_equal(&request.src, &ends.dst)))
		return false;
	return bpf_map_lookup_elem(&guard_contacts, &request) != NULL;
}

/* Reports whether a packet that arrives on a joined host may enter the stack, and sets HOST_ONLY. */
__noinline int guard_admits(struct __sk_buff *skb, __u32 offset)
{
	const bool v4 = skb->protocol == bpf_htons(ETH_P_IP);
	const int flags = guard_flags(skb->ifindex);
	struct ip_ends ends;
	bool to_host;

	skb->tc_index &= ~HOST_ONLY;
	if (flags < 0 || packet_has_vlan(skb) || skb->pkt_type == PACKET_OTHERHOST || !ip_ends_load(skb, offset, &ends))
		return true;
	to_host = is_host_address(&ends.dst);
	if (!to_host && guard_is_reply(skb, offset))
		return true;

	if ((flags & (v4 ? GUARD_BORROWED4 : GUARD_BORROWED6)) && (v4 || !to_host || !(flags & GUARD_PUBLISHES6)))
		skb->tc_index |= HOST_ONLY;
	if (to_host || (flags & GUARD_GUESTS) || guard_lists(GUARD_ROUTED, &ends.src))
		return true;
	return !guard_lists(GUARD_INTERNAL, &ends.dst) && !tunnel_only_node(&ends.dst);
}

/* Reports whether a packet may leave a joined host, and then expects its replies. */
__noinline int guard_releases(struct __sk_buff *skb, __u32 offset)
{
	const __u32 from = skb->ingress_ifindex;
	const __u8 present = 1;
	struct ip_ends ends;

	/* The bit survives decapsulation, after which the packet comes from an interface of ours. */
	if (from && (skb->tc_index & HOST_ONLY) && guard_flags(from) >= 0)
		return false;
	if (!ip_ends_load(skb, offset, &ends) || (!from && !is_pod_side(&ends.src)) || is_host_address(&ends.src))
		return true;

	if (!bpf_map_lookup_elem(&guard_contacts, &ends))
		bpf_map_update_elem(&guard_contacts, &ends, &present, BPF_ANY);
	return true;
}

static __always_inline bool guard_rejects(struct __sk_buff *skb, __u32 offset, enum direction direction)
{
	return guarded_host && !(direction == INGRESS ? guard_admits(skb, offset) : guard_releases(skb, offset));
}
