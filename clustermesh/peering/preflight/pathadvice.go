package preflight

import (
	"fmt"
	"slices"
	"strings"

	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
)

// NoPathError means that two clusters cannot reach each other. Nothing was changed.
type NoPathError struct {
	// Err describes the attempts, and Advice the ports to open or expose.
	Err    error
	Advice string
}

func (e *NoPathError) Error() string {
	if e.Advice == "" {
		return e.Err.Error()
	}
	return e.Err.Error() + "; " + e.Advice
}

func (e *NoPathError) Unwrap() error { return e.Err }

// TokenAdvice returns the fix for when none of a token's addresses responds.
func TokenAdvice(own Side, t tokens.Token) string {
	switch {
	case len(t.Transit) > 0:
		return fmt.Sprintf("allow TCP, and if possible UDP, from this cluster to %s", strings.Join(t.Transit, " or "))
	case len(own.Exposure.Transit) > 0:
		return fmt.Sprintf("cluster %s exposes no transit port, but this cluster does: create the token here, in %s, "+
			"and run connect in %[1]s",
			t.Cluster, own.Info.Name)
	}
	return "if the clusters' nodes cannot reach each other, one cluster needs a transit port: " + HowToExpose() +
		", and create the token in that cluster" + orUseHub
}

// PathAdvice returns the fix for when the issuer responds but no path works.
func PathAdvice(joiner, issuer Side, choice records.PathChoice) string {
	if !choice.IsAuto() {
		return ""
	}
	if obstacle := PathObstacle(joiner, issuer, records.ChooseTransit); obstacle != "" {
		return "transit nodes would avoid that, but " + obstacle
	}
	return "allow TCP, and if possible UDP, to " + strings.Join(slices.Concat(issuer.Exposure.Transit,
		joiner.Exposure.Transit), " or ")
}

const orUseHub = "; or connect through a third cluster that has one: see clustermesh hub allow --help"
