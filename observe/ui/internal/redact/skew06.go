package redact

import (
	"regexp"
	"slices"
	"strings"
	"sync"
)

// An agent of 0.6.0 has the following facts only in its messages.

// failedFrontendOf06 returns api.GlobalService.FailedFrontend.
func failedFrontendOf06(message string) string {
	if frontend, _, found := strings.Cut(message, " could not be applied: "); found {
		return frontend
	}
	return ""
}

// waitingNodesOf06 returns api.PolicyStatus.WaitingNodes.
func waitingNodesOf06(waiting []string) []string {
	return keep(slices.Clone(waiting), rolloutMessage().MatchString)
}

var rolloutMessage = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`^node \S+ has (different policies$|the policy mode [a-z ]+$|no policies: )`)
})
