/* The connections that pods are opening to Services.
 *
 * A SYN that its backend refuses, or does not answer, moves to another backend. A socket
 * cannot change its peer, so the move is a connection of nat_pods.h, and the pod does not
 * notice it. attempt_syns.h records each SYN, attempt_replies.h judges what comes back, and
 * ../mover.c makes the move. docs/develop/datapath.md#a-packet follows one. */
#pragma once

#include "conn_tuple.h"
#include "net.h"

/* Preallocated like every LRU map: about 1.4 MiB. A record lasts for one round trip unless
 * its backend fails. If it is evicted, the move waits for one more retransmission. */
#define ATTEMPTS_MAX 4096

/* A refusal reaches the pod once this many backends in a row have refused. */
#define ATTEMPT_FAILURES 16

/* So does the first backend's refusal after this many timeouts. The others may never answer, as
 * when a policy denies them. */
#define ATTEMPT_GRACE 4

/* An IPv6 header, and a TCP header with all options. */
#define ATTEMPT_SYN_MAX 100

/* The mark of a refusal that is passed to the pod's own program, and from there to the
 * mover. Like MARK_ALLOWED, it cannot be forged. */
#define MARK_REFUSAL 0xca000010

enum attempt_state {
	ATTEMPT_PENDING = 0,
	ATTEMPT_LOCKED, /* a CPU is changing its backend; nobody waits for that */
	ATTEMPT_SETTLED, /* it keeps its backend */
};

enum failure_cause {
	FAILURE_REFUSED = 0,
	FAILURE_SILENT,
	FAILURE_CAUSES,
	/* The backend has another connection with these ports. The same backend is tried
	 * from another port, so this is not counted. */
	FAILURE_CONTESTED = FAILURE_CAUSES,
};

/* A backend that has failed an attempt. */
struct failure {
	__u32 backend; /* a hash of its address and port */
	__u16 node; /* a hash of its node's address; 0 for this node, and outside the mesh */
	__u8 cluster;
	__u8 cause; /* enum failure_cause */
};

struct attempt {
	__u64 state; /* enum attempt_state; 64 bits for the atomic operations of BPF v1 */
	__u64 due; /* from this time on, in ns since boot, a retransmission means silence */
	struct ip_addr service;
	__be16 service_port;
	__u16 syn_len;
	__be32 seq; /* of the SYN */
	__u32 failed; /* the number of failures so far */
	__u32 round; /* that number after the latest silence */
	struct failure failures[ATTEMPT_FAILURES]; /* the latest ones, as a ring */
	/* From its IP header on. A socket repeats its SYN only after a timeout, so the mover
	 * turns a refusal into this copy. */
	__u8 syn[ATTEMPT_SYN_MAX];
	__u32 grace; /* if the first backend has refused: the timeouts that are left until the pod is told */
};

/* By the tuple that the pod sends, in NAT_POD_REQUESTS. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, ATTEMPTS_MAX);
	__type(key, struct nat_tuple);
	__type(value, struct attempt);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} attempts SEC(".maps");

/* Holds move_attempt of ../mover.c. */
struct {
	__uint(type, BPF_MAP_TYPE_PROG_ARRAY);
	__uint(max_entries, 1);
	__uint(key_size, sizeof(__u32));
	__uint(value_size, sizeof(__u32));
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} mover_program SEC(".maps");

/* Keeps a move and a backend's SYN-ACK apart: the socket must accept the SYN-ACK only if its
 * ACK will go to the same backend. */
static __always_inline bool attempt_lock(struct attempt *a)
{
	return __sync_val_compare_and_swap(&a->state, ATTEMPT_PENDING, ATTEMPT_LOCKED) == ATTEMPT_PENDING;
}

static __always_inline void attempt_unlock(struct attempt *a, enum attempt_state state)
{
	__sync_lock_test_and_set(&a->state, state);
}
