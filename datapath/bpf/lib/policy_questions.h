/* Completes this node's answers with its pods' egress deny rules; see backend_questions.h.
 *
 * The asking node can only get a packet denied that it has received. A packet whose sender is
 * unknown counts as that of every pod on the node, so a pod gains nothing by displacing its record. */
#pragma once

#include "addresses.h"
#include "aliases.h"
#include "drops.h"
#include "endpoints.h"
#include "identity.h"
#include "net.h"
#include "policy_conntrack.h"
#include "policy_programs.h"
#include "policy_rules.h"
#include "policy_scope.h"
#include "question_header.h"
#include "sent_packets.h"
#include "tunnel.h"

/* Returns the identity that a header names, as this node knows it, or 0. Each cluster numbers its
 * peers itself, so a third cluster's is understood only together with its address. */
static __always_inline __u32 named_backend(const struct question_header *header, __u8 asking_cluster, __u32 at_address)
{
	const __u16 named = bpf_ntohs(header->identity);

	if (identity_is_reserved(named))
		return 0;
	if (header->cluster)
		return at_address == identity_in_cluster(named, header->cluster) ? at_address : 0;
	return identity_in_cluster(named, header->flags & QUESTION_YOUR_BACKEND ? own_cluster : asking_cluster);
}

/* Sets eval->asked to the question about the backend in a header. Returns 0. */
__noinline int backend_question_read(struct __sk_buff *skb, struct evaluation *eval, const struct question_header *header)
{
	struct question *q;
	__u32 at_address;

	if (!eval || !header)
		return 0;
	q = &eval->asked;
	q->peer.address = ip_addr_v4(header->v4);
	at_address = header->v4 ? identity_at(&q->peer.address) : 0;
	q->identity = named_backend(header, skb->cb[CB_ASKING_CLUSTER], at_address);

	if (!q->identity || q->identity != at_address) /* Only a /0 contains this. */
		q->peer.address = skb->protocol == bpf_htons(ETH_P_IP) ? ip_addr_v4(0) : (struct ip_addr){};
	q->began = bpf_ktime_get_coarse_ns() / SECOND;
	q->port = bpf_ntohs(header->port);
	q->protocol = alias_transport(skb);
	q->direction = EGRESS;
	return 0;
}

/* Reports whether one of a subject's sets denies the backend in eval->asked. In chained mode, scope says
 * whether that applies within the cluster too. */
static __always_inline bool set_denies_backend(struct evaluation *eval, __u64 set, __u32 scope)
{
	if (chained_cluster && !scope && identity_cluster(eval->asked.identity) == own_cluster)
		return false;
	return rules_evaluate(set, &eval->asked, DENYING_RULES) == VERDICT_DENY;
}

/* The callback for policy_subjects. The result is not on the stack; see "Verifier" in README.md. */
static long subject_denies_backend(void *map, const __u32 *link, const struct subject *subject, struct evaluation **eval)
{
	if (*link == NODE_LINK || !(subject->scope & SCOPE_DENIES_EGRESS))
		return 0;

	(*eval)->asked.peer.link = *link;
	if (!set_denies_backend(*eval, subject->set, subject->scope & SCOPE_ENFORCED(EGRESS)))
		return 0;
	(*eval)->denial = DENIAL_DROPPED;
	return 1;
}

static __always_inline bool any_pod_denies_backend(struct evaluation *eval)
{
	struct evaluation *context = eval;

	eval->denial = 0;
	bpf_for_each_map_elem(&policy_subjects, subject_denies_backend, &context, 0);
	return eval->denial;
}

/* Does the same for eval->subject, and records the denial. */
static __always_inline bool pod_denies_backend(struct evaluation *eval)
{
	const struct subject *subject = &eval->subject;

	if (set_denies_backend(eval, subject->set, subject->scope & SCOPE_ENFORCED(EGRESS))) {
		denial_record(eval, &eval->asked, DENIAL_DROPPED);
		return true;
	}
	if (set_denies_backend(eval, subject->audited, subject->scope & SCOPE_AUDITED(EGRESS)))
		denial_record(eval, &eval->asked, DENIAL_AUDITED);
	return false;
}

/* Sets eval->subject to that of the pod at eval->pod. Returns false unless it has an egress deny rule. */
static __noinline bool subject_find(struct evaluation *eval)
{
	const struct endpoint *ep = endpoint_lookup(&eval->pod);
	const struct subject *subject;
	__u32 link;

	if (!ep)
		return false;
	link = ep->ifindex;
	subject = bpf_map_lookup_elem(&policy_subjects, &link);
	if (!subject)
		return false;

	eval->subject = *subject;
	eval->asked.peer.link = link;
	return subject->scope & SCOPE_DENIES_EGRESS;
}

/* Returns the enum question_flag that this node's policies add to an answer. */
__noinline int answer_flags(struct __sk_buff *skb, struct evaluation *eval)
{
	struct question_header header;
	__u32 sender;

	if (!eval || bpf_skb_load_bytes(skb, 0, &header, sizeof(header)))
		return ANSWER_DENIED;
	sender = sent_packet_sender(skb, &eval->pod);
	if (sender == IDENTITY_HOST || (sender && !subject_find(eval)))
		return 0;
	if (!(header.flags & QUESTION_BACKEND))
		return ANSWER_NEEDS_BACKEND;

	backend_question_read(skb, eval, &header);
	return (sender ? pod_denies_backend(eval) : any_pod_denies_backend(eval)) ? ANSWER_DENIED : 0;
}

/* Completes an answer that is ready for the tunnel, and returns the tc verdict. */
static __always_inline int answer_complete(struct __sk_buff *skb, struct evaluation *eval)
{
	const __u8 flags = answer_flags(skb, eval);
	struct question_header *header;

	if (flags & ANSWER_DENIED)
		count_drop(DROP_POLICY, EGRESS, skb->len);

	header = packet_at(skb, 0, sizeof(*header));
	if (!header)
		return TC_ACT_SHOT;
	header->flags |= flags;
	return bpf_redirect(tunnel_ifindex, 0);
}
