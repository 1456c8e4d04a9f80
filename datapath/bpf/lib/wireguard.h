/* The tag of packets that WireGuard has decrypted.
 *
 * The program on the WireGuard device sets it in skb->priority, which nothing changes
 * on the way to the VXLAN device: not IP, UDP, decapsulation or other software's
 * firewall rules. Those are free to change skb->mark, and Calico's first rule clears
 * half of it. */
#pragma once

#include "net.h"

/* The slot is in the lower half. */
#define WIREGUARD_TAG 0xca5e0000
#define WIREGUARD_TAG_MASK 0xffff0000

static __always_inline bool is_from_wireguard(const struct __sk_buff *skb)
{
	/* A redirect clears the priority, and leaves only the mark. */
	return (skb->priority & WIREGUARD_TAG_MASK) == WIREGUARD_TAG ||
	       (skb->mark & WIREGUARD_TAG_MASK) == WIREGUARD_TAG;
}
