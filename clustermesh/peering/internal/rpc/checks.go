package rpc

import (
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/peercheck"
)

func CheckMessage(c peercheck.Check) *CheckResult {
	return &CheckResult{
		Name: c.Name, From: c.From, To: c.To, Target: nodelink.Sanitize(c.Target), Outcome: string(c.Outcome),
		Detail: nodelink.Sanitize(c.Detail), Cause: nodelink.Sanitize(c.Cause), Took: int64(c.Took),
	}
}

// ParseCheck converts a peer's check result. It sets From and To itself, regardless
// of the message.
func ParseCheck(m *CheckResult, by, toward string) peercheck.Check {
	c := peercheck.Check{
		Name: nodelink.Sanitize(m.GetName()), From: by, To: toward, Target: nodelink.Sanitize(m.GetTarget()),
		Detail:  nodelink.Sanitize(m.GetDetail()),
		Cause:   nodelink.Sanitize(m.GetCause()),
		Outcome: peercheck.Failed, Took: max(0, time.Duration(m.GetTook())),
	}
	if o := peercheck.Outcome(m.GetOutcome()); o == peercheck.OK || o == peercheck.Skipped {
		c.Outcome = o
	}
	return c
}
