package preflight

import (
	"testing"

	"causeway/k8s/install/internal/kubetest"
)

// checkerOf returns the checks for a new installation in a cluster of [kubetest.Serve].
func checkerOf(t *testing.T, objects map[string]string) Checker {
	return New(kubetest.Client(t, objects), nil).Of(nil)
}

func withCilium(t *testing.T, daemonSet, tag, data string, more map[string]string) Checker {
	return checkerOf(t, kubetest.WithCilium(daemonSet, tag, data, more))
}
