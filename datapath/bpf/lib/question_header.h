/* The header of the packets of sender_questions.h and backend_questions.h. */
#pragma once

#include "net.h"

/* Each value makes the source MAC a locally administered unicast one. */
enum question_kind {
	QUESTION = 2,
	ANSWER = 6,
};

enum question_flag {
	QUESTION_CUT = 1, /* this is only the start of a packet, which does not continue */
	QUESTION_BACKEND = 2, /* the header names the packet's backend, and not its sender */
	QUESTION_YOUR_BACKEND = 4, /* that is in the cluster of the node that is asked */
	ANSWER_NEEDS_BACKEND = 8, /* an egress rule of the sender may deny the backend */
	ANSWER_DENIED = 16, /* it does */
};

/* Takes the place of the inner Ethernet header. */
struct question_header {
	__u8 local; /* makes the destination MAC a locally administered unicast one */
	__u8 cluster; /* of a backend in a third cluster: the ID by which the asking node knows that, or else 0 */
	__be32 v4; /* for an IPv4 packet: the sender's real address or the backend's, or 0 */
	__u8 kind; /* enum question_kind */
	__u8 flags; /* enum question_flag */
	__be16 identity; /* the lower 16 bits, IDENTITY_HOST for the node, or 0 if unknown */
	__be16 port; /* the backend's */
} __attribute__((packed));

#define QUESTION_LOCAL_MAC 2
