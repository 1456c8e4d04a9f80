/* The checksum of a TCP segment or UDP datagram that a program has written from a copy. */
#pragma once

#include "nat_packet.h"
#include "net.h"

static __always_inline __u32 checksum_offset(__u8 protocol)
{
	return protocol == IPPROTO_TCP ? 16 : 6;
}

/* Sets a checksum field that is 0. The transport header is at offset at, and sum covers all
 * bytes from there. The helper adds it only if the packet does not leave that to the hardware. */
static __always_inline bool checksum_store(struct __sk_buff *skb, const struct nat_addresses *ends, __u8 protocol,
					   __u32 at, __s64 sum)
{
	const __u32 field = at + checksum_offset(protocol);
	__be32 rest = bpf_htonl(protocol + skb->len - at);
	/* An IPv4-mapped address has the same ones' complement sum as the IPv4 address. */
	__s64 pseudo = bpf_csum_diff(NULL, 0, (__be32 *)ends, sizeof(*ends), 0);

	pseudo = bpf_csum_diff(NULL, 0, &rest, sizeof(rest), pseudo);
	if (bpf_l4_csum_replace(skb, field, 0, pseudo, BPF_F_PSEUDO_HDR))
		return false;

	/* In UDP, a result of 0 would mean that there is no checksum. */
	return !bpf_l4_csum_replace(skb, field, 0, sum, BPF_F_MARK_MANGLED_0 | BPF_F_MARK_ENFORCE);
}
