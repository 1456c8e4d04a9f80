/* The calls by which forwarding code reports packets as flows. None of them changes
 * a packet or its verdict. A program includes flowdrop.h if it drops packets, and
 * flowtrack.h if it forwards them. */
#pragma once

#include "net.h"

/* If 0, the verifier removes every call. */
volatile const __u8 flows_enabled = 1;

/* How the local end of a connection, a pod or this node, has a packet. */
enum flow_how {
	HOW_RECEIVED = 0,
	HOW_SENT = 1,
	HOW_REDIRECTED = 2, /* the policy proxy gets it */
	HOW_UNCOUNTED = 4, /* only a verdict: the packet is dropped, or counted later */
	/* The policy programs know which end has opened the connection. */
	HOW_FROM_SOURCE = 8,
	HOW_FROM_DESTINATION = 16,
	HOW_ALLOWED = 32,
	HOW_DENIED = 64,
	HOW_AUDITED = 128,
	HOW_UPSTREAM = 256, /* the policy proxy sends it for the pod */
	HOW_AUTHENTICATED = 512, /* its sender was verified for a rule that requires authentication */
};

/* flow_track does not call flow_follow itself, since from_overlay leaves only 160
 * bytes of stack to its calls on Linux 6.1. */
int flow_track(struct __sk_buff *skb, __u32 how, __u32 local, __u32 remote);
int flow_follow(struct __sk_buff *skb);
int flow_drop(struct __sk_buff *skb, __u32 reason, __u32 direction);

/* Counts a packet that the local end sends. An identity of 0 is looked up by address. */
static __always_inline void flow_sent(struct __sk_buff *skb, __u32 local, __u32 remote)
{
	if (flows_enabled && flow_track(skb, HOW_SENT, local, remote))
		flow_follow(skb);
}

static __always_inline void flow_received(struct __sk_buff *skb, __u32 local, __u32 remote)
{
	if (flows_enabled && flow_track(skb, HOW_RECEIVED, local, remote))
		flow_follow(skb);
}
