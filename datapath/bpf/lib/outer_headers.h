/* Parses the outer headers on the underlay and WireGuard devices, to find VXLAN packets
 * and their addresses. Packets are of either family, with or without an Ethernet
 * header. */
#pragma once

#include <linux/udp.h>

#include "net.h"
#include "protocols.h"

/* This node's VXLAN port; see vxlan_port.h for other nodes'. */
volatile const __u16 vxlan_port = 4789;

/* The first word of a VXLAN header, with only the VNI flag set. The tunnel device
 * neither sends nor accepts any other. */
#define VXLAN_FLAGS 0x08000000

/* Reports whether a datagram to the VXLAN port, with its UDP header at offset udp, is
 * certainly something else. Other software's masquerading picks any source port, so
 * replies arrive at that one too. udp is 0 if unknown. */
static __always_inline bool lacks_vxlan_header(struct __sk_buff *skb, __u32 udp)
{
	__be32 flags;

	return udp && !bpf_skb_load_bytes(skb, udp + sizeof(struct udphdr), &flags, sizeof(flags)) &&
	       flags != bpf_htonl(VXLAN_FLAGS);
}

enum datagram_kind {
	DATAGRAM_OTHER = 0, /* not VXLAN */
	DATAGRAM_VXLAN, /* VXLAN, or its first fragment */
	DATAGRAM_FRAGMENT, /* a later fragment of UDP or an unknown protocol, which has no port */
};

struct datagram {
	struct ip_addr src;
	struct ip_addr dst;
	__u32 id; /* the fragment ID; 0 if not a fragment */
	bool fragment;
	bool last; /* the last fragment */
	__u16 udp; /* offset of the UDP header; 0: none */
};

static __always_inline enum datagram_kind datagram_by_port(struct __sk_buff *skb, __u32 offset, struct datagram *d)
{
	struct udphdr udp;

	/* A first fragment with a truncated header hides its port, so assume VXLAN. An
	 * unfragmented one is invalid, and no receiver reads it. */
	if (bpf_skb_load_bytes(skb, offset, &udp, sizeof(udp)))
		return d->fragment ? DATAGRAM_VXLAN : DATAGRAM_OTHER;
	d->udp = offset;
	return udp.dest == bpf_htons(vxlan_port) ? DATAGRAM_VXLAN : DATAGRAM_OTHER;
}

static __always_inline enum datagram_kind datagram_parse4(struct __sk_buff *skb, __u32 offset, struct datagram *d)
{
	const struct iphdr *linear = packet_at(skb, offset, sizeof(struct iphdr) + sizeof(struct udphdr));
	struct iphdr ip;

	if (linear && ipv4_is_plain(linear)) {
		if (linear->protocol != IPPROTO_UDP)
			return DATAGRAM_OTHER;
		d->src = ip_addr_v4(linear->saddr);
		d->dst = ip_addr_v4(linear->daddr);
		d->udp = offset + sizeof(ip);
		return ((const struct udphdr *)(linear + 1))->dest == bpf_htons(vxlan_port) ? DATAGRAM_VXLAN
											     : DATAGRAM_OTHER;
	}
	if (bpf_skb_load_bytes(skb, offset, &ip, sizeof(ip)) || ip.protocol != IPPROTO_UDP)
		return DATAGRAM_OTHER;
	d->src = ip_addr_v4(ip.saddr);
	d->dst = ip_addr_v4(ip.daddr);
	d->id = ip.id;
	d->fragment = ip.frag_off & bpf_htons(IPV4_MORE_FRAGMENTS | IPV4_FRAGMENT_OFFSET);
	d->last = !(ip.frag_off & bpf_htons(IPV4_MORE_FRAGMENTS));
	if (ip.frag_off & bpf_htons(IPV4_FRAGMENT_OFFSET))
		return DATAGRAM_FRAGMENT;
	return datagram_by_port(skb, offset + ip.ihl * 4, d);
}

static __always_inline enum datagram_kind datagram_parse6(struct __sk_buff *skb, __u32 offset, struct datagram *d)
{
	struct extension ext;
	struct ipv6hdr ip;
	__u8 next;

	if (bpf_skb_load_bytes(skb, offset, &ip, sizeof(ip)))
		return DATAGRAM_OTHER;
	__builtin_memcpy(&d->src, &ip.saddr, sizeof(d->src));
	__builtin_memcpy(&d->dst, &ip.daddr, sizeof(d->dst));
	next = ip.nexthdr;
	offset += sizeof(ip);
	for (int i = 0; i < EXTENSIONS_MAX; i++) {
		if (next == IPPROTO_UDP)
			return datagram_by_port(skb, offset, d);
		if (next != IPPROTO_HOPOPTS && next != IPPROTO_ROUTING && next != IPPROTO_DSTOPTS &&
		    next != IPPROTO_MH && next != IPPROTO_FRAGMENT && next != IPPROTO_AH)
			return DATAGRAM_OTHER;
		if (bpf_skb_load_bytes(skb, offset, &ext, sizeof(ext)))
			return d->fragment ? DATAGRAM_VXLAN : DATAGRAM_OTHER;
		if (next == IPPROTO_FRAGMENT) {
			d->id = ext.id;
			d->fragment |= (ext.offset & bpf_htons(IPV6_MORE_FRAGMENTS | IPV6_FRAGMENT_OFFSET)) != 0;
			d->last = !(ext.offset & bpf_htons(IPV6_MORE_FRAGMENTS));
			if (ext.offset & bpf_htons(IPV6_FRAGMENT_OFFSET))
				return DATAGRAM_FRAGMENT;
			offset += sizeof(ext);
		} else if (next == IPPROTO_AH) {
			offset += (ext.len + 2) * 4;
		} else {
			offset += (ext.len + 1) * 8;
		}
		next = ext.next;
	}
	return DATAGRAM_VXLAN; /* Fail closed on a chain this long. */
}

/* Classifies the packet whose IP header is at offset. *d must be zeroed. For
 * DATAGRAM_OTHER, it is valid only if the packet is UDP. */
static __always_inline enum datagram_kind datagram_parse(struct __sk_buff *skb, __u32 offset, struct datagram *d)
{
	switch (skb->protocol) {
	case bpf_htons(ETH_P_IP):
		return datagram_parse4(skb, offset, d);
	case bpf_htons(ETH_P_IPV6):
		return datagram_parse6(skb, offset, d);
	default:
		return DATAGRAM_OTHER;
	}
}
