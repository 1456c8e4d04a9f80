package translate

import (
	"context"
	"net/http"
	"time"

	"causeway/lb/l7/balance"
	"causeway/lb/l7/exchange"
)

// maxRefusals is the number of refusals that are retried. Further ones reach
// the client.
const maxRefusals = 5

// mayRetry reports whether a request without a response may be retried. A
// request that no backend has seen adds no load, so it needs no budget.
func (c *call) mayRetry(why *failure, notProcessed bool) bool {
	switch {
	case why == clientGone || why == bodyTimedOut || !c.body.replayable():
		return false
	case why == refused:
		c.refusals++
		return c.refusals <= maxRefusals
	case notProcessed:
		return true
	}
	return c.idempotent() && c.retry()
}

func (c *call) retry() bool {
	if !c.record.Port.Retry(c.retries + 1) {
		return false
	}
	c.retries++
	return true
}

// awaitPushback delays a retry as the server has asked. It fails if ctx ends.
func (c *call) awaitPushback(ctx context.Context) bool {
	if c.pushback == 0 {
		return true
	}
	select {
	case <-time.After(c.pushback):
		c.pushback = 0
		return true
	case <-ctx.Done():
		return false
	}
}

// idempotent reports whether the method is idempotent (RFC 9110, 9.2.2).
func (c *call) idempotent() bool {
	switch c.r.Method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace, http.MethodPut, http.MethodDelete:
		return true
	}
	return false
}

// unavailable reports whether a response means that the backend cannot serve now.
func unavailable(resp *http.Response) bool {
	switch resp.StatusCode {
	case http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return true
	}
	return resp.Header.Get("Grpc-Status") == "14"
}

// shouldRetryResponse reports whether to retry on another backend instead of
// forwarding such a response. A gRPC call may have had effects despite
// UNAVAILABLE, so its retry is opt-in.
func (c *call) shouldRetryResponse(ctx context.Context, e *balance.Endpoint, resp *http.Response) bool {
	optedIn := c.record.Port.Route().Options.RetryUnavailable &&
		isGRPC(c.r.Header.Get("Content-Type")) && resp.Header.Get("Grpc-Status") == "14"
	deadline, _ := ctx.Deadline()
	delay, allowed := exchange.Pushback(resp.Header.Values(exchange.PushbackHeader), deadline)
	if !allowed || c.pin != nil || !c.body.replayable() || !c.idempotent() && !optedIn {
		return false
	}
	before := c.query.Tried
	c.query.Tried = append(before[:len(before):len(before)], e)
	if _, err := c.record.Port.Pick(&c.query); err == nil && c.retry() {
		c.pushback = delay
		return true
	}
	c.query.Tried = before
	return false
}
