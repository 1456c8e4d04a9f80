/* Header fields and constants of IP, ICMP and TCP. */
#pragma once

#include "net.h"

#define AF_INET 2
#define AF_INET6 10

#define IPV4_DONT_FRAGMENT 0x4000
#define IPV4_MORE_FRAGMENTS 0x2000
#define IPV4_FRAGMENT_OFFSET 0x1fff /* in units of 8 bytes */
#define IPV6_MORE_FRAGMENTS 0x0001
#define IPV6_FRAGMENT_OFFSET 0xfff8 /* in bytes */

#define ICMP_CHECK 2 /* offset of the checksum */
#define ICMP_LEN 8

#define ECHO_REQUEST_V4 8
#define ECHO_REPLY_V4 0
#define ECHO_REQUEST_V6 128
#define ECHO_REPLY_V6 129

#define UDP_LENGTH 4 /* offset of the length */
#define UDP_HEADER_LEN 8

#define TCP_SEQ 4 /* offset of the sequence number */
#define TCP_FLAGS 13 /* offset of the flags */
#define TCP_FIN 0x01
#define TCP_SYN 0x02
#define TCP_RST 0x04
#define TCP_ACK 0x10

/* Each extension header occurs once, except destination options (RFC 8200, section
 * 4.1). Later fragments and ESP end the walk, so no legitimate packet has more. */
#define EXTENSIONS_MAX 8

/* The start of an IPv6 extension header. */
struct extension {
	__u8 next;
	__u8 len; /* in units of 8 bytes, excluding the first */
	__be16 offset; /* fragment offset and flags */
	__be32 id;
};

struct ports {
	__be16 source;
	__be16 dest;
};

/* Reports whether a TCP packet is certainly no SYN or SYN-ACK. It spares most packets a
 * helper call, and is false if the header is not in the linear area. */
static __always_inline bool tcp_lacks_syn(const struct __sk_buff *skb, __u32 offset)
{
	const __u8 *flags = packet_start(skb) + (offset & 0x1ff) + TCP_FLAGS;

	return (void *)(flags + 1) <= packet_end(skb) && !(*flags & TCP_SYN);
}

/* Like tcp_lacks_syn, for a RST. */
static __always_inline bool tcp_lacks_rst(const struct __sk_buff *skb, __u32 offset)
{
	const __u8 *flags = packet_start(skb) + (offset & 0x1ff) + TCP_FLAGS;

	return (void *)(flags + 1) <= packet_end(skb) && !(*flags & TCP_RST);
}

/* Reads the ports at an offset and, if tcp is set, the flags. Returns false if the packet
 * is too short. */
static __always_inline bool ports_load(struct __sk_buff *skb, __u32 offset, bool tcp, __be16 ports[2], __u8 *flags)
{
	const __be16 *header = packet_at(skb, offset, TCP_FLAGS + 1);

	if (!header)
		return !bpf_skb_load_bytes(skb, offset, ports, sizeof(struct ports)) &&
		       !(tcp && bpf_skb_load_bytes(skb, offset + TCP_FLAGS, flags, sizeof(*flags)));
	ports[0] = header[0];
	ports[1] = header[1];
	if (tcp)
		*flags = ((const __u8 *)header)[TCP_FLAGS];
	return true;
}

static __always_inline __be16 checksum_fold(__u32 sum)
{
	sum = (sum & 0xffff) + (sum >> 16);
	sum = (sum & 0xffff) + (sum >> 16);
	return ~sum;
}
