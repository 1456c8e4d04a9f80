package envoy

import (
	"net/http"
	"slices"
	"strings"
	"time"

	"causeway/lb/routing"
)

const (
	defaultBackoff = 25 * time.Millisecond
	maxRetries     = 10
)

// retryPolicy's zero value does not retry, which is Envoy's default.
type retryPolicy struct {
	routing.Retry
	perTry time.Duration
}

// retryPolicy reads a config.route.v3.RetryPolicy, which replaces the outer one.
func (t *translation) retryPolicy(n *node, outer retryPolicy) (p retryPolicy) {
	if n == nil {
		return outer
	}
	// A retry always prefers another endpoint.
	n.harmless("retry_host_predicate", "host_selection_retry_max_attempts")
	n.ignored("use the route's idle_timeout", "per_try_idle_timeout")
	n.ignored("retries wait for retry_back_off.base_interval", "rate_limited_retry_back_off")
	p.perTry = n.get("per_try_timeout").duration(0)
	backoff := n.get("retry_back_off")
	backoff.harmless("max_interval")
	backoff.approximate("each retry waits for base_interval, without exponential growth")
	p.Backoff = backoff.need("base_interval").duration(defaultBackoff)
	p.Attempts = n.get("num_retries").count(1, 0)
	if p.Attempts > maxRetries {
		p.Attempts = maxRetries
		n.get("num_retries").approximate("a request is retried at most %d times", maxRetries)
	}
	var listed []int
	for _, item := range n.get("retriable_status_codes").list(100) {
		listed = append(listed, item.number(0, 100, 599))
	}

	on := n.get("retry_on")
	var resets bool
	for condition := range strings.SplitSeq(on.text(), ",") {
		condition = strings.TrimSpace(condition)
		switch condition {
		case "5xx":
			for status := 500; status < 600; status++ {
				p.Codes = append(p.Codes, status)
			}
			resets = true
		case "gateway-error":
			p.Codes = append(p.Codes, 502, 503, 504)
			resets = true
		case "reset":
			resets = true
		case "retriable-4xx":
			p.Codes = append(p.Codes, http.StatusConflict)
		case "retriable-status-codes":
			p.Codes = append(p.Codes, listed...)
		case "", "connect-failure", "refused-stream", "reset-before-request":
			// A request that no backend has executed is always retried.
		case "cancelled", "deadline-exceeded", "internal", "resource-exhausted", "unavailable", "retriable-headers",
			"envoy-ratelimited", "http3-post-connect-failure":
			on.approximate("condition %s is not supported, and causes no retries", condition)
		default:
			on.reject("condition %.64q is unknown", condition)
		}
	}
	slices.Sort(p.Codes)
	p.Codes = slices.Compact(p.Codes)
	switch {
	case !resets && len(p.Codes) == 0:
		p.Retry = routing.Retry{}
	case !resets && p.Attempts > 0:
		p.OnlyIdempotent = true
		on.approximate("idempotent requests are also retried after a reset or a per_try_timeout")
	}
	return p
}
