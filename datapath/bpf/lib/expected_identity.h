/* The identity that a sender expects at a packet's destination.
 *
 * A sender's backends and address entries go stale while its agent is down or behind, and an
 * address may belong to another pod by then. So a packet for a backend carries that backend's
 * identity in the otherwise unused inner destination MAC, and the receiver refuses it if
 * another pod has the address.
 *
 * Other packets, such as replies, must reach a new pod that the sender has not heard of. They
 * name an identity only for a numbered node, whose new pods the sender learns from their packets. */
#pragma once

#include "drops.h"
#include "endpoints.h"
#include "identity.h"
#include "net.h"
#include "nodes.h"

/* The first half of the MAC: locally administered, unicast. */
#define EXPECTED_IDENTITY_TAG 0x06ca5e
/* A bit in its last byte; see checked.h. */
#define EXPECTED_CHECKED 1
#define FORMER_IDENTITIES 4

struct former {
	__u32 identities[FORMER_IDENTITIES];
};

/* By interface index: the identities of a pod before its labels changed, latest first. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, ENDPOINTS_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u32);
	__type(value, struct former);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} former_identities SEC(".maps");

static __always_inline void expected_identity_tag(__u8 *mac)
{
	mac[0] = EXPECTED_IDENTITY_TAG >> 16;
	mac[1] = (__u8)(EXPECTED_IDENTITY_TAG >> 8);
	mac[2] = (__u8)EXPECTED_IDENTITY_TAG;
}

static __always_inline bool mac_is_checked(const __u8 *mac)
{
	return (mac[0] << 16 | mac[1] << 8 | mac[2]) == (EXPECTED_IDENTITY_TAG | EXPECTED_CHECKED);
}

/* Returns the expected identity in a destination MAC, or 0 if it has none. */
static __always_inline __u32 expected_identity_in(const __u8 *mac)
{
	if ((mac[0] << 16 | mac[1] << 8 | (mac[2] & ~EXPECTED_CHECKED)) != EXPECTED_IDENTITY_TAG)
		return 0;
	return mac[3] << 16 | mac[4] << 8 | mac[5];
}

/* Writes the expected identity into a packet to a node. backend is that of expected_backend.h,
 * and peer the one that the sender's policies allowed. 0 matches any pod. */
static __always_inline void expected_identity_set(struct __sk_buff *skb, const struct node *node, __u32 backend,
						  __u32 peer)
{
	const __u32 identity = backend || !(node->flags & NODE_NUMBERED) ? backend : peer;
	__u8 *mac = packet_start(skb);

	if ((void *)(mac + ETH_ALEN) > packet_end(skb))
		return;
	expected_identity_tag(mac);
	mac[3] = identity >> 16;
	mac[4] = identity >> 8;
	mac[5] = identity;
}

/* Returns the pod identity that a packet from a node expects, or 0. */
static __always_inline __u32 expected_identity_get(struct __sk_buff *skb, const struct node *node)
{
	const __u8 *mac = packet_start(skb);
	__u32 expected;

	if ((void *)(mac + ETH_ALEN) > packet_end(skb))
		return 0;
	expected = expected_identity_in(mac);
	if (identity_is_reserved(expected))
		return 0;
	return identity_cluster(expected) == node->known_as ? identity_in_cluster(expected, own_cluster) : expected;
}

/* Reports whether the pod with this interface had an identity before its present one. */
__noinline int identity_is_former(__u32 link, __u32 identity)
{
	const struct former *former = bpf_map_lookup_elem(&former_identities, &link);

	for (int i = 0; former && i < FORMER_IDENTITIES; i++)
		if (former->identities[i] == identity)
			return true;
	return false;
}

static __always_inline bool endpoint_is_expected(const struct endpoint *ep, __u32 expected)
{
	return !expected || expected == ep->identity || identity_is_former(ep->ifindex, expected);
}

#define ENODEV 19

/* Reports whether a pod's interface is gone. Its endpoint remains while the agent is down. */
__noinline int link_is_gone(struct __sk_buff *skb, __u32 link)
{
	__u32 mtu = 0;

	return bpf_check_mtu(skb, link, &mtu, 0, 0) == -ENODEV;
}

/* Returns why a local pod cannot take a packet for a backend, or 0. */
static __always_inline int endpoint_refuses(struct __sk_buff *skb, const struct endpoint *ep, __u32 backend)
{
	if (!endpoint_is_expected(ep, backend))
		return DROP_MOVED;
	return link_is_gone(skb, ep->ifindex) ? DROP_NO_ENDPOINT : 0;
}
