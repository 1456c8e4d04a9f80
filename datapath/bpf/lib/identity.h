/* Security identities: 24 bits, of which the upper 8 are the cluster ID. See package identity. */
#pragma once

#include "net.h"

#define IDENTITY_HOST 1
#define IDENTITY_WORLD 2
#define IDENTITY_REMOTE_NODE 6
#define IDENTITY_INGRESS 8
#define IDENTITY_RESERVED_MAX 255

/* ID of this node's cluster. */
volatile const __u8 own_cluster = 0;

/* This cluster's ID in chained mode, otherwise 0. */
volatile const __u8 chained_cluster = 0;

static __always_inline __u8 identity_cluster(__u32 identity)
{
	return (identity >> 16) & 0xff;
}

static __always_inline __u32 identity_in_cluster(__u32 identity, __u8 cluster)
{
	return (__u32)cluster << 16 | (identity & 0xffff);
}

static __always_inline bool identity_is_reserved(__u32 identity)
{
	return identity <= IDENTITY_RESERVED_MAX;
}

/* A packet's sender is an identity with these flags; see client_evaluate in policy_clients.h.
 * The first marks a client that a node port or host port has given a node's address. */
#define SENDER_MASQUERADED (1U << 26)
/* With that: a node that cannot vouch for the identity has named it. */
#define SENDER_CLAIMED (1U << 27)
#define SENDER_FLAGS (SENDER_MASQUERADED | SENDER_CLAIMED)

static __always_inline __u32 identity_of(__u32 sender)
{
	return sender & ~SENDER_FLAGS;
}

/* The L7 proxy sets its sockets' priority to this tag (identity.ProxyTag) XOR the
 * client as a sender, which has flags if it is from another node. Pods cannot
 * forge it, because the kernel clears the priority when a packet leaves the pod. */
#define PROXY_TAG 0xcb000000
/* One more flag in it; see checked.h. */
#define PROXY_CHECKED (1U << 25)
#define PROXY_TAG_MASK (0xff000000 & ~(SENDER_FLAGS | PROXY_CHECKED))

/* The socket priority of the policy proxy's upstream legs: policy.OnwardTag. */
#define UPSTREAM_TAG 0xca000004

/* Reports whether a priority is the proxy's tag. */
static __always_inline bool is_proxy_tag(__u32 priority)
{
	return !((priority ^ PROXY_TAG) & PROXY_TAG_MASK);
}

/* Returns the client in the proxy's tag, as a sender. */
static __always_inline __u32 proxy_tag_sender(__u32 priority)
{
	return (priority ^ PROXY_TAG) & ~PROXY_CHECKED;
}

/* Removes the proxy's tag from a packet, and returns the client as a sender, or 0 if
 * there is no tag. */
static __always_inline __u32 identity_take_tag(struct __sk_buff *skb)
{
	const __u32 priority = skb->priority;

	if (!is_proxy_tag(priority))
		return 0;
	skb->priority = 0;
	return proxy_tag_sender(priority);
}
