/* The policy programs, and the conventions that other programs share with them. They
 * are a separate object, policy.c, which a node loads when one of its pods first has a
 * policy. */
#pragma once

#include "drops.h"
#include "net.h"

enum policy_program {
	PROGRAM_EGRESS = EGRESS,
	PROGRAM_INGRESS = INGRESS,
	PROGRAM_POD, /* the pod program, to which allowed egress packets return */
	PROGRAM_FROM_NODE, /* This and the next are set while the host has a policy. */
	PROGRAM_TO_NODE,
	PROGRAMS,
};

struct {
	__uint(type, BPF_MAP_TYPE_PROG_ARRAY);
	__uint(max_entries, PROGRAMS);
	__uint(key_size, sizeof(__u32));
	__uint(value_size, sizeof(__u32));
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} policy_programs SEC(".maps");

/* Marks of packets that return to the pod program. Pods cannot forge them, because the
 * kernel clears the mark when a packet leaves a network namespace. */
#define MARK_ALLOWED 0xca000002
#define MARK_FOR_PROXY 0xca000003

/* A bit of skb->tc_index, next to NO_PEER_REQUEST. In chained mode, the packet has passed the
 * program on a pod's veth, which calls the host's policy. */
#define FROM_POD_LINK 0x0200

/* With MARK_ALLOWED, this word of skb->cb has the peer's identity that the verdict was
 * for, or 0. */
#define CB_ALLOWED_PEER 1
/* In that word: the peer is a node, which must name its backend first; see held_datagrams.h. It is
 * a reserved identity. */
#define PEER_UNCHECKED 253

/* Chained mode: in a call to PROGRAM_TO_NODE, this word of skb->cb is set if the packet
 * goes to the load balancer once it is allowed. */
#define CB_BALANCE 1

/* PROGRAM_INGRESS completes an answer if the sender is QUESTION_VNI; see policy_questions.h. This word
 * of skb->cb then has the cluster of the node that asks. */
#define CB_ASKING_CLUSTER 1

/* Added to the sender's identity in a call to PROGRAM_TO_NODE; see returned_packets.h. */
enum server_flag {
	SERVER_ASKED = 1 << 28, /* another cluster's packet is for a server of the node */
	SERVER_RETURNABLE = 1 << 29,
	SERVER_ANY_RULE = 1 << 30, /* a rule for all senders counts too */
	SERVER_FLAGS = SERVER_ASKED | SERVER_RETURNABLE | SERVER_ANY_RULE,
};

/* Holds balance_allowed of outside.c. The array above has a fixed size, being pinned. */
struct {
	__uint(type, BPF_MAP_TYPE_PROG_ARRAY);
	__uint(max_entries, 1);
	__uint(key_size, sizeof(__u32));
	__uint(value_size, sizeof(__u32));
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} balancer_program SEC(".maps");

/* The port on the pod-side addresses at which the proxy accepts policy redirects:
 * policy.DetourPort. */
#define REDIRECT_PORT 7965
