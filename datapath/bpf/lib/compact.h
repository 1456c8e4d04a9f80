/* Compact TCP: pods' IPv4 TCP inside WireGuard, without VXLAN.
 *
 * WireGuard encrypts a large TCP packet as one batch, but the kernel must split a VXLAN
 * packet first. So to_overlay replaces the IPv4 header with an IPv6 one, whose addresses
 * hold what VXLAN's headers would. from_wireguard restores the packet, and passes it to
 * the VXLAN device, where from_overlay checks it like any other.
 *
 * Each pair of nodes negotiates this in its packets, so that a change needs neither
 * etcd nor the other node's agent. A node that accepts compact TCP sends it, or VXLAN
 * with COMPACT_OFFER_TTL. Any other packet from it withdraws the offer, and so does silence.
 * See docs/develop/formats.md. */
#pragma once

#include <linux/if_packet.h>
#include <linux/tcp.h>

#include "client_tag.h"
#include "expected_identity.h"
#include "intercept.h"
#include "net.h"
#include "nodes.h"
#include "protocols.h"
#include "settings.h"
#include "tunnel.h"
#include "wireguard.h"

#define COMPACT_OFFER_TIME (3 * SECOND)
/* The priority of a compact packet until to_wireguard, which admits no other IPv6 TCP. */
#define COMPACT_TAG 0xca000009

/* Takes the place of an IPv6 address. */
struct compact_address {
	/* The node's IPv4 tunnel address. As a /32, it is an allowed IP of the node's key. */
	__be32 tunnel;
	/* In the source: makes the TCP checksum the same for both headers. */
	__be32 balance;
	/* The VNI, or in the destination, the expected identity. */
	__be32 identity;
	__be32 ip;
};

struct compact_header {
	__be32 class; /* the version, the traffic class, and no flow label */
	__be16 payload_len;
	__u8 protocol;
	__u8 hops;
	struct compact_address src;
	struct compact_address dst;
};

/* Takes the place of the Ethernet header from from_wireguard to from_overlay, because a
 * redirect discards the tunnel key. */
struct compact_frame {
	__u8 identity[3];
	__u8 expected[3]; /* where expected_identity.h has it */
	__u8 local[2]; /* makes the source MAC a locally administered unicast one */
	__be32 sender; /* its tunnel address */
	__be16 protocol;
} __attribute__((packed));

struct compact_peer {
	__u64 expires; /* CLOCK_MONOTONIC, in ns */
	__be32 local; /* the tunnel address to which it sends */
	__u32 slot; /* of that address */
};

/* The nodes that have offered compact TCP, by tunnel address. An entry ends with the node's. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, NODES_MAX / 3);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __be32);
	__type(value, struct compact_peer);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} compact_peers SEC(".maps");

/* Records whether a node's packet from WireGuard offers compact TCP. */
static __always_inline void compact_note_offer(__be32 remote, __be32 local, __u32 slot, bool offers)
{
	struct compact_peer *peer = bpf_map_lookup_elem(&compact_peers, &remote);
	struct compact_peer offer = { .local = local, .slot = slot };

	if (!offers) {
		if (peer && peer->expires)
			peer->expires = 0;
		return;
	}

	/* The coarse clock keeps a busy node's entry from being written for each packet. */
	offer.expires = bpf_ktime_get_coarse_ns() + COMPACT_OFFER_TIME;
	if (!peer || peer->local != local)
		bpf_map_update_elem(&compact_peers, &remote, &offer, BPF_ANY);
	else if (peer->expires != offer.expires)
		peer->expires = offer.expires;
}

/* Returns the WireGuard device that takes compact TCP between two tunnel addresses, or 0. */
static __always_inline __u32 compact_link(__be32 local, __be32 remote)
{
	const struct compact_peer *peer = bpf_map_lookup_elem(&compact_peers, &remote);

	if (!peer || peer->local != local || bpf_ktime_get_coarse_ns() >= peer->expires)
		return 0;
	return setting(SETTING_WIREGUARD_LINKS + (peer->slot & 1));
}

/* Reports whether nothing of a packet is lost without its IPv4 and Ethernet headers. The ID
 * has no meaning with DF (RFC 6864). This must not depend on the packet's size, or a
 * connection's packets would overtake each other. */
static __always_inline bool compact_carries(const struct __sk_buff *skb, const struct ethhdr *eth, const struct iphdr *ip)
{
	const __u32 len = bpf_ntohs(ip->tot_len); /* 0 for BIG TCP */

	return ip->protocol == IPPROTO_TCP && ip->ihl == sizeof(*ip) / 4 &&
	       ip->frag_off == bpf_htons(IPV4_DONT_FRAGMENT) && eth->h_source[0] != CLIENT_TAG && !skb->vlan_present &&
	       !mac_is_checked(eth->h_dest) && (len ? len >= sizeof(*ip) + sizeof(struct tcphdr) : skb->gso_size);
}

static __always_inline __u16 compact_fold(__u64 sum)
{
	sum = (sum & 0xffffffff) + (sum >> 32);
	sum = (sum & 0xffff) + (sum >> 16);
	sum = (sum & 0xffff) + (sum >> 16);
	return sum + (sum >> 16);
}

/* Sends a packet with a tunnel key as compact TCP, if it and its node allow that. Returns
 * the tc verdict, which is PASS for VXLAN. */
__noinline int compact_send(struct __sk_buff *skb)
{
	const struct ethhdr *eth = packet_start(skb);
	const struct iphdr *ip = (const void *)(eth + 1);
	struct compact_header header, *written;
	struct bpf_tunnel_key key;
	__u32 link;

	if (skb->protocol != bpf_htons(ETH_P_IP) || (const void *)(ip + 1) > packet_end(skb) ||
	    !compact_carries(skb, eth, ip))
		return PASS;
	header = (struct compact_header){
		.class = bpf_htonl(6 << 28 | ip->tos << 20),
		.payload_len = ip->tot_len ? bpf_htons(bpf_ntohs(ip->tot_len) - sizeof(*ip)) : 0,
		.protocol = IPPROTO_TCP,
		.hops = ip->ttl,
		.src.ip = ip->saddr,
		.dst.identity = bpf_htonl(expected_identity_in(eth->h_dest)),
		.dst.ip = ip->daddr,
	};

	/* The helper names the addresses from the receiver's side. A pod's bandwidth limit
	 * follows this program on the VXLAN device; see ../../bandwidth.go. */
	if (bpf_skb_get_tunnel_key(skb, &key, sizeof(key), 0) || key.tunnel_ttl != COMPACT_OFFER_TTL ||
	    vni_needs_macs(key.tunnel_id) || setting(SETTING_TUNNEL_SHAPED))
		return PASS;
	header.src.tunnel = bpf_htonl(key.remote_ipv4);
	header.dst.tunnel = bpf_htonl(key.local_ipv4);
	link = compact_link(header.src.tunnel, header.dst.tunnel);
	if (!link)
		return PASS;

	header.src.identity = bpf_htonl(key.tunnel_id);
	header.src.balance = (__u16)~compact_fold((__u64)header.src.tunnel + header.src.identity + header.dst.tunnel +
						  header.dst.identity);
	if (bpf_skb_change_proto(skb, bpf_htons(ETH_P_IPV6), 0))
		return PASS; /* It fails before it changes anything. */
	written = packet_start(skb) + ETH_HLEN;
	if ((void *)(written + 1) > packet_end(skb))
		return TC_ACT_SHOT;
	*written = header;
	/* If the peer is gone, WireGuard would otherwise quote the packet in an ICMPv6 error. That
	 * would leave unencrypted, because the source is not an address of this host. */
	if (bpf_skb_change_type(skb, PACKET_OTHERHOST))
		return TC_ACT_SHOT;
	skb->priority = COMPACT_TAG;
	return bpf_redirect(link, 0);
}

/* Reads the header of a compact packet on the WireGuard device. Returns false for any other. */
static __always_inline bool compact_read(struct __sk_buff *skb, struct compact_header *header)
{
	const struct compact_header *linear;

	if (skb->protocol != bpf_htons(ETH_P_IPV6))
		return false;
	linear = packet_pull(skb, sizeof(*linear));
	if (!linear || linear->protocol != IPPROTO_TCP)
		return false;
	*header = *linear;
	return true;
}

/* Turns a compact packet into a compact_frame and the original. Returns false if that fails. */
static __always_inline bool compact_restore(struct __sk_buff *skb, const struct compact_header *header)
{
	const __u32 len = sizeof(struct iphdr) + bpf_ntohs(header->payload_len);
	struct compact_frame *frame;
	struct iphdr *ip;
	__u32 *words;

	if (len > IP_LEN_MAX || bpf_skb_change_proto(skb, bpf_htons(ETH_P_IP), 0) || bpf_skb_change_head(skb, ETH_HLEN, 0))
		return false;
	frame = packet_start(skb);
	ip = (void *)(frame + 1);
	if ((void *)(ip + 1) > packet_end(skb))
		return false;

	__builtin_memcpy(frame->identity, (const __u8 *)&header->src.identity + 1, sizeof(frame->identity));
	__builtin_memcpy(frame->expected, (const __u8 *)&header->dst.identity + 1, sizeof(frame->expected));
	frame->local[0] = 2;
	frame->local[1] = 0;
	frame->sender = header->src.tunnel;
	frame->protocol = bpf_htons(ETH_P_IP);

	*ip = (struct iphdr){
		.version = 4,
		.ihl = sizeof(*ip) / 4,
		.tos = bpf_ntohl(header->class) >> 20,
		.tot_len = bpf_htons(len),
		.frag_off = bpf_htons(IPV4_DONT_FRAGMENT),
		.ttl = header->hops,
		.protocol = IPPROTO_TCP,
		.saddr = header->src.ip,
		.daddr = header->dst.ip,
	};
	words = (__u32 *)ip;
	ip->check = ~compact_fold((__u64)words[0] + words[1] + words[2] + words[3] + words[4]);
	return true;
}

/* Like tunnel_get_key, for a packet from compact_restore, whose Ethernet header it completes.
 * Only that has WireGuard's tag on the VXLAN device, but no tunnel key. */
static __always_inline bool compact_get_key(struct __sk_buff *skb, struct ip_addr *from, __u32 *identity)
{
	struct compact_frame *frame = packet_start(skb);

	if (!is_from_wireguard(skb) || (void *)(frame + 1) > packet_end(skb))
		return false;
	*from = ip_addr_v4(frame->sender);
	*identity = frame->identity[0] << 16 | frame->identity[1] << 8 | frame->identity[2];
	expected_identity_tag(frame->identity);
	return true;
}
