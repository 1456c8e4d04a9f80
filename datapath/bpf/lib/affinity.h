/* Session affinity: remembers a client's last backend for its next connection to the
 * same Service. */
#pragma once

#include "cluster_split.h"
#include "lazy_map.h"
#include "net.h"
#include "services.h"

/* Preallocated like every LRU map: about 8 MiB. Eviction has the same effect as a
 * session timeout. */
#define SESSIONS_MAX (64 * 1024)

enum session_client_kind {
	SESSION_NAMESPACE = 0, /* a pod or the host, by network namespace cookie */
	SESSION_ADDRESS, /* an external client, by source address */
};

struct session_key {
	struct ip_addr client; /* the address, or the zero-padded cookie */
	__u32 service;
	__u8 kind; /* enum session_client_kind */
	__u8 cluster; /* address space of client */
	__u8 pad[2];
};

struct session {
	__u64 used; /* time of the client's last connection, in ns since boot */
	__u32 backend;
	__u8 pad[4];
};

/* Created with the first frontend that has session affinity. */
LAZY_MAP(sessions, BPF_MAP_TYPE_LRU_HASH, 0, SESSIONS_MAX, struct session_key, struct session);

static __always_inline struct session_key session_of_namespace(__u64 cookie)
{
	struct session_key key = {
		.kind = SESSION_NAMESPACE,
		.cluster = CLUSTER_MESH,
	};
	__u32 *words = (__u32 *)key.client.bytes;

	words[0] = cookie;
	words[1] = cookie >> 32;
	return key;
}

static __always_inline struct session_key session_of_address(const struct ip_addr *address)
{
	struct session_key key = {
		.client = *address,
		.kind = SESSION_ADDRESS,
		.cluster = CLUSTER_MESH,
	};

	return key;
}

/* Returns the backend with a previously saved number, or NULL if it must get no new connections. */
static __always_inline const struct backend *backend_if_eligible(const struct frontend *f, const __u32 *number)
{
	const struct backend *backend = backend_of(f->service, number);

	if (!backend || backend_is_excluded(f, backend) || !split_admits(f, backend))
		return NULL;
	return backend;
}

/* Returns a session's backend, or NULL if the session has expired or the backend is no
 * longer eligible. */
static __always_inline const struct backend *session_backend(const struct frontend *f, const struct session *last,
							     __u64 now)
{
	/* Not a subtraction: another CPU may have stored a time later than now. */
	if (now > last->used + (__u64)f->session_seconds * 1000000000)
		return NULL;
	return backend_if_eligible(f, &last->backend);
}

/* Refreshes a client's session, and returns its backend and the backend's number.
 * Returns NULL if there is no valid session. */
static __always_inline const struct backend *session_resume(const struct frontend *f, const struct session_key *client,
							    __u64 now, __u32 *number)
{
	struct session *last = lazy_lookup(&sessions_slot, client);
	const struct backend *backend;

	if (!last)
		return NULL;
	*number = last->backend;
	backend = session_backend(f, last, now);
	if (backend)
		last->used = now;
	else
		lazy_delete(&sessions_slot, client);
	return backend;
}

/* Returns the backend for a client without a session, and its number, or NULL if the
 * service has none. If *number is not 0, it proposes a backend. */
static __always_inline const struct backend *first_choice(const struct frontend *f, __u32 *number)
{
	const struct backend *backend = NULL;

	if (!*number && (f->flags & FRONTEND_SPLIT))
		*number = split_choose(f->service, split_pick(f->service, 0));
	if (*number)
		backend = lazy_lookup(&backends_slot, number);
	return backend ?: service_choose(f, number);
}

/* Like first_choice, but honors session affinity. It sets client->service. */
static __always_inline const struct backend *session_choose(const struct frontend *f, struct session_key *client,
							    __u32 *number)
{
	const struct backend *backend, *winner;
	struct session chosen = { .backend = *number };

	if (!f->session_seconds)
		return first_choice(f, number);
	chosen.used = bpf_ktime_get_boot_ns();
	client->service = f->service;
	backend = session_resume(f, client, chosen.used, number);
	if (backend)
		return backend;
	backend = first_choice(f, &chosen.backend);
	*number = chosen.backend;
	if (!backend || !lazy_update(&sessions_slot, client, &chosen, BPF_NOEXIST))
		return backend;
	/* Either a concurrent connection of this client won the race, or the map
	 * rejected the entry and the choice stands without a session. */
	winner = session_resume(f, client, chosen.used, number);
	if (winner)
		return winner;
	*number = chosen.backend;
	return backend;
}
