/* The primary plugin's packets in the tunnel: what intercept.c shares with the receiving node. */
#pragma once

#include "net.h"

/* The VNI of intercepted packets. It is in the range of reserved identities, so no pod has it. */
#define INTERCEPT_VNI 255
/* The VNI of the packets of sender_questions.h. */
#define QUESTION_VNI 251
/* The VNI of those of backend_confirmation.h. */
#define CONFIRMATION_VNI 250
/* The priority of an intercepted packet for the host, on its way to the load balancer. */
#define INTERCEPT_TAG 0xca000005
/* The priority of a copy that intercept.c has made for INTERCEPT_HEADERS. */
#define INTERCEPT_COPY_TAG 0xca00000b

/* Reports whether a VNI's packets have a header of their own in place of the MACs. */
static __always_inline bool vni_needs_macs(__u32 vni)
{
	return vni == INTERCEPT_VNI || vni == QUESTION_VNI || vni == CONFIRMATION_VNI;
}

/* What the receiver does with a packet. Each value makes the source MAC a locally administered
 * unicast one. A node of 0.6.0 delivers every packet. */
enum intercept_purpose {
	INTERCEPT_DELIVER = 2,
	INTERCEPT_NOTE = 6, /* note the origin, and return the packet; see origins.h */
	INTERCEPT_RESUME = 10, /* it has been returned, so send it the usual way */
	INTERCEPT_HEADERS = 14, /* note the origin of a packet of which this is only the start */
};

/* Takes the place of the inner Ethernet header. */
struct intercept_header {
	__u8 local[2]; /* makes the destination MAC a locally administered unicast one */
	__be32 identity; /* of the pod that has the source address, or 0 */
	__u8 purpose; /* enum intercept_purpose */
	__u8 origin_bits; /* see ORIGIN_BITS_SHIFT in origins.h */
	__be32 origin_word;
	__be16 protocol;
} __attribute__((packed));

enum intercept_kind {
	/* An IP of another node of this cluster. The value is its underlay address. */
	INTERCEPT_NODE = 1,
	/* Pod IPs, which get no packets while the address map has no node for them. */
	INTERCEPT_CLOSED,
};

/* Prefix lengths count as in addresses.h. */
struct intercept_key {
	__u32 prefix_len;
	__u8 kind; /* enum intercept_kind */
	__u8 pad[3];
	struct ip_addr address;
};

#define INTERCEPTS_MAX (1024 * 1024)

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, INTERCEPTS_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct intercept_key);
	__type(value, struct ip_addr);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} intercepts SEC(".maps");

static __always_inline const struct ip_addr *intercept_lookup(enum intercept_kind kind, const struct ip_addr *a)
{
	const struct intercept_key key = { .prefix_len = 32 + 128, .kind = kind, .address = *a };

	return bpf_map_lookup_elem(&intercepts, &key);
}
