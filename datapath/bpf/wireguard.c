/* tc ingress and egress on a slot's WireGuard device, which has no Ethernet header. The
 * device carries only VXLAN and compact TCP between the nodes' tunnel addresses. WireGuard
 * verifies that the source address belongs to the sender's key, and the tag records that
 * for overlay.c. */
#define FLOW_NETWORK_OFFSET 0

#include "lib/compact.h"
#include "lib/drops.h"
#include "lib/net.h"
#include "lib/nodes.h"
#include "lib/outer_headers.h"
#include "lib/tunnel.h"
#include "lib/verdict.h"
#include "lib/vxlan_port.h"
#include "lib/wireguard.h"

/* This node's tunnel addresses for the slot; see package identity. */
volatile const struct ip_addr tunnel_address = {};
volatile const struct ip_addr mesh_tunnel_address = {};
/* The tag for decrypted packets. */
volatile const __u32 wireguard_tag = WIREGUARD_TAG;

/* The bits of an IPv4 mesh tunnel address that hold the cluster ID, minus 1. */
#define MESH_ID_SHIFT 17
/* The byte of an IPv6 one that holds the ID. */
#define MESH_ID_BYTE 5

/* Reports whether an address is this node's end of the tunnel to a node. If that node
 * knows this cluster by an alias ID, the mesh tunnel address contains the alias; see
 * identity.AddressInCluster. */
static __always_inline bool is_tunnel_address(const struct ip_addr *a, const struct node *node)
{
	struct ip_addr alias;

	if (ip_addr_is(a, &tunnel_address) || ip_addr_is(a, &mesh_tunnel_address))
		return true;
	if (!node->known_as)
		return false;
	alias = ip_addr_load(&mesh_tunnel_address);
	if (ip_addr_is_v4(&alias)) {
		const __u32 rest = bpf_ntohl(ip_addr_to_v4(&alias)) & ~(0xffu << MESH_ID_SHIFT);

		alias = ip_addr_v4(bpf_htonl(rest | (node->known_as - 1u) << MESH_ID_SHIFT));
	} else {
		alias.bytes[MESH_ID_BYTE] = node->known_as;
	}
	return ip_addr_equal(a, &alias);
}

/* Drops a packet that is not VXLAN. The kernel sends link-local packets on every IPv6
 * device, so those get a harmless reason. */
static __always_inline int reject(struct __sk_buff *skb, enum direction direction)
{
	__u8 dst[2] = {};

	if (skb->protocol == bpf_htons(ETH_P_IPV6))
		bpf_skb_load_bytes(skb, __builtin_offsetof(struct ipv6hdr, daddr), dst, sizeof(dst));
	if ((dst[0] == 0xff && (dst[1] & 0x0f) <= 2) || (dst[0] == 0xfe && (dst[1] & 0xc0) == 0x80))
		return drop(skb, DROP_IPV6_LINK_LOCAL, direction);
	return drop(skb, DROP_NOT_VXLAN, direction);
}

static __always_inline void tag(struct __sk_buff *skb)
{
	skb->priority = wireguard_tag;
	skb->mark = wireguard_tag; /* for a redirect, which clears the priority */
}

static __always_inline __u32 own_slot(void)
{
	return wireguard_tag & ~WIREGUARD_TAG_MASK;
}

/* Reports whether a packet's tunnel addresses are a node's and this one's. */
static __always_inline bool is_from_node(const struct ip_addr *src, const struct ip_addr *dst)
{
	const struct node *node = node_lookup(src);

	return node && is_tunnel_address(dst, node);
}

static __always_inline int receive_compact(struct __sk_buff *skb, const struct compact_header *header)
{
	const struct ip_addr src = ip_addr_v4(header->src.tunnel), dst = ip_addr_v4(header->dst.tunnel);

	if (!is_from_node(&src, &dst))
		return reject(skb, INGRESS);
	compact_note_offer(header->src.tunnel, header->dst.tunnel, own_slot(), true);

	if (!compact_restore(skb, header)) {
		count_drop(DROP_MALFORMED, INGRESS, skb->len); /* Flows could not parse it. */
		return TC_ACT_SHOT;
	}
	tag(skb);
	return bpf_redirect(tunnel_ifindex, BPF_F_INGRESS);
}

/* Fragments pass, because large packets of IPv6 pods may be fragmented inside
 * WireGuard. The kernel reassembles before it reads the port, so rejecting the first
 * fragment rejects the packet. */
SEC("tc")
int from_wireguard(struct __sk_buff *skb)
{
	struct compact_header compact;
	const struct iphdr *ip;
	struct datagram d = {};

	if (compact_read(skb, &compact))
		return receive_compact(skb, &compact);
	if (datagram_parse(skb, 0, &d) == DATAGRAM_OTHER || !is_from_node(&d.src, &d.dst))
		return reject(skb, INGRESS);

	ip = skb->protocol == bpf_htons(ETH_P_IP) ? packet_pull(skb, sizeof(*ip)) : NULL;
	if (ip)
		compact_note_offer(ip->saddr, ip->daddr, own_slot(), ip->ttl == COMPACT_OFFER_TTL);
	tag(skb);
	return PASS;
}

SEC("tc")
int to_wireguard(struct __sk_buff *skb)
{
	struct datagram d = {};
	const struct node *node;

	if (skb->priority == COMPACT_TAG) {
		skb->priority = 0;
		return PASS;
	}
	if (datagram_parse(skb, 0, &d) == DATAGRAM_OTHER)
		return reject(skb, EGRESS);
	node = node_lookup(&d.dst);
	if (!node || !is_tunnel_address(&d.src, node))
		return reject(skb, EGRESS);
	set_vxlan_port(skb, &d, node);
	return PASS;
}

char _license[] SEC("license") = "Dual MIT/GPL";
