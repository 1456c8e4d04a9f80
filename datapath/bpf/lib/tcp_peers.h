/* TCP sockets that are connected to a Service. When a backend's node dies, the agent
 * reads this to apply the Service's timeout; see ../../resetsockets.go. */
#pragma once

#include "net.h"

struct tcp_peer {
	struct ip_addr service;
	struct ip_addr backend; /* A socket whose connect() failed may be connected elsewhere later. */
	__be16 service_port;
	__be16 backend_port;
};

/* Stored in the socket and freed with it. The LRU map "translations" would evict the
 * entries of idle, long-lived connections first. */
struct {
	__uint(type, BPF_MAP_TYPE_SK_STORAGE);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, int);
	__type(value, struct tcp_peer);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} tcp_peers SEC(".maps");
