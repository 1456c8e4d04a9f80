/* Security identities: 24 bits, the upper 8 the cluster's ID. See package identity. */
#pragma once

#include "net.h"

#define IDENTITY_HOST 1
#define IDENTITY_WORLD 2
#define IDENTITY_REMOTE_NODE 6
#define IDENTITY_INGRESS 8
#define IDENTITY_RESERVED_MAX 255

/* ID of this node's cluster. */
volatile const __u8 own_cluster = 0;

static __always_inline __u8 identity_cluster(__u32 identity)
{
	return (identity >> 16) & 0xff;
}

static __always_inline bool identity_is_reserved(__u32 identity)
{
	return identity <= IDENTITY_RESERVED_MAX;
}

/* What a socket of the L7 proxy has in its priority, besides the identity in whose name it is: ProxyTag of package identity. A pod's packets have none, as the
 * kernel clears it when they leave the pod. */
#define PROXY_TAG 0xcb000000
#define PROXY_TAG_MASK 0xff000000

/* Returns in whose name the proxy has sent a packet, or 0 if it was not the proxy. The tag is taken away, as it has served. */
static __always_inline __u32 identity_take_tag(struct __sk_buff *skb)
{
	__u32 priority = skb->priority, mark = skb->mark;
	__u32 identity = 0;

	/* Keeps the compiler from using one pointer for both fields, which the verifier refuses. */
	asm volatile("" : "+r"(priority), "+r"(mark));
	if ((priority & PROXY_TAG_MASK) == PROXY_TAG) {
		identity = priority & ~PROXY_TAG_MASK;
		priority = 0;
	} else if ((mark & PROXY_TAG_MASK) == PROXY_TAG) {
		/* A proxy of the release before, which ends when its last connection does, has the tag in its mark. */
		identity = mark & ~PROXY_TAG_MASK;
		mark = 0;
	}
	skb->priority = priority;
	skb->mark = mark;
	return identity;
}
