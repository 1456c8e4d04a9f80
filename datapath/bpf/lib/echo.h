/* Echoes: node-to-node probes through the tunnel, to which the overlay program replies
 * without userspace. They distinguish a dead agent with a working datapath from a dead
 * node.
 *
 * A probe is an unfragmented IP packet without options or extension headers. It has the
 * remote-node identity, which only nodes can use. It holds an echo_message in UDP,
 * without a checksum over IPv4. The reply is the same packet reversed, and never
 * larger. All swapped fields are an even number of bytes apart, so the checksums stay
 * valid.
 *
 * There are two kinds. One goes between underlay addresses, is as small as possible,
 * and needs no entry in the address map. It proves that a node's datapath is running.
 * The other goes between pod-side addresses, and is routed by the address map in both
 * directions, like pod traffic. It proves that pods can reach each other, and may be as
 * large as their packets, since a path can fail for large packets only. */
#pragma once

#include <linux/udp.h>

#include "net.h"
#include "nodes.h"
#include "underlay_fragments.h"

/* The UDP destination port of requests and source port of replies. No process listens on it. */
enum echo_port {
	ECHO_PORT = 8473,
};

enum echo_type {
	ECHO_REQUEST = 1,
	ECHO_REPLY,
};

#define ECHO_MAGIC "causeway"

struct echo_message {
	__u8 magic[8]; /* ECHO_MAGIC */
	__u8 type; /* enum echo_type */
	__u8 pad;
	__u8 other_type; /* the opposite type, so that swapping both preserves the checksum */
	__u8 pad2[5];
	__u64 nonce; /* chosen by the requester, and returned unchanged */
};

/* The IP payload of an echo. */
struct echo {
	struct udphdr udp;
	struct echo_message message;
};

/* May follow the message of a large echo, which then counts only if the underlay has not
 * fragmented it. These are the source addresses of the two nodes' packets, after any NAT. */
struct echo_ends {
	struct ip_addr requester;
	struct ip_addr responder;
};

/* A reply, as passed to userspace. */
struct echo_answer {
	struct ip_addr node; /* underlay address of the node that sent it */
	__u64 nonce;
};

/* In bytes: about 2,000 replies. If no agent reads them, further replies are lost. */
#define ECHO_ANSWERS_SIZE (64 * 1024)

struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, ECHO_ANSWERS_SIZE);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} echo_answers SEC(".maps");

/* Returns a packet's enum echo_type, or 0 if it is not an echo. If exact is set,
 * nothing may follow the message; otherwise the padding is ignored. A truncated message
 * fails to load. */
static __always_inline int echo_parse(struct __sk_buff *skb, const struct packet *p, bool exact, struct echo *echo)
{
	const __u32 header = p->version == 4 ? sizeof(struct iphdr) : sizeof(struct ipv6hdr);

	if (p->protocol != IPPROTO_UDP || p->header_len != header || p->fragment || skb->len != ETH_HLEN + p->len ||
	    (exact && p->len != header + sizeof(*echo)))
		return 0;
	if (bpf_skb_load_bytes(skb, ETH_HLEN + header, echo, sizeof(*echo)))
		return 0;
	if (bpf_ntohs(echo->udp.len) != p->len - header || (p->version == 4 && echo->udp.check) ||
	    __builtin_memcmp(echo->message.magic, ECHO_MAGIC, sizeof(echo->message.magic)))
		return 0;
	if (echo->message.type == ECHO_REQUEST && echo->message.other_type == ECHO_REPLY &&
	    echo->udp.dest == bpf_htons(ECHO_PORT))
		return ECHO_REQUEST;
	if (echo->message.type == ECHO_REPLY && echo->message.other_type == ECHO_REQUEST &&
	    echo->udp.source == bpf_htons(ECHO_PORT))
		return ECHO_REPLY;
	return 0;
}

/* Reports whether an echo from a node must be whole, and was not. */
__noinline int echo_was_fragmented(struct __sk_buff *skb, const struct packet *p, const struct node *sender, int type)
{
	__u32 offset = type == ECHO_REQUEST ? __builtin_offsetof(struct echo_ends, requester)
					    : __builtin_offsetof(struct echo_ends, responder);
	struct ip_addr machine;

	if (!p || !sender)
		return false;
	offset += ETH_HLEN + p->header_len + sizeof(struct echo);
	return !bpf_skb_load_bytes(skb, offset, &machine, sizeof(machine)) &&
	       underlay_fragments_packet(sender, &machine, p->len);
}

/* Turns a request into its reply. Returns false if a helper fails. */
static __always_inline bool echo_make_reply(struct __sk_buff *skb, const struct packet *p, struct echo *echo)
{
	const bool v4 = p->version == 4;
	const __u32 addresses = ETH_HLEN + (v4 ? __builtin_offsetof(struct iphdr, saddr)
					       : __builtin_offsetof(struct ipv6hdr, saddr));
	const __be16 port = echo->udp.source;
	struct ip_addr swapped[2];
	__u8 macs[2 * ETH_ALEN];

	/* MACs are meaningless in the tunnel, but a VXLAN device drops frames from its
	 * own MAC as looped, and the request may have the requester's. */
	__builtin_memcpy(macs, p->mac, ETH_ALEN);
	__builtin_memcpy(macs + ETH_ALEN, p->mac, ETH_ALEN);
	macs[2 * ETH_ALEN - 1] ^= 1;
	echo->udp.source = echo->udp.dest;
	echo->udp.dest = port;
	echo->message.type = ECHO_REPLY;
	echo->message.other_type = ECHO_REQUEST;
	if (bpf_skb_store_bytes(skb, 0, macs, sizeof(macs), 0) ||
	    bpf_skb_store_bytes(skb, ETH_HLEN + p->header_len, echo, sizeof(*echo), 0))
		return false;
	if (v4) {
		const __be32 words[2] = { ip_addr_to_v4(&p->dst), ip_addr_to_v4(&p->src) };

		return !bpf_skb_store_bytes(skb, addresses, words, sizeof(words), 0);
	}
	swapped[0] = p->dst;
	swapped[1] = p->src;
	return !bpf_skb_store_bytes(skb, addresses, swapped, sizeof(swapped), 0);
}

/* Passes a node's reply to the agent. It is lost if the ring buffer is full. */
static __always_inline void echo_report_reply(const struct node *node, const struct echo *echo)
{
	struct echo_answer reply = {
		.node = node->address,
		.nonce = echo->message.nonce,
	};

	bpf_ringbuf_output(&echo_answers, &reply, sizeof(reply), 0);
}
