package agent

import (
	"errors"

	"causeway/agent/api"
	"causeway/identity"
)

// checkRouting rejects the settings with which no packet could be routed natively.
func checkRouting(mode api.RoutingMode, chained bool, encryption identity.Encryption) error {
	switch {
	case mode != api.RoutingHybrid:
		return mode.Check()
	case chained:
		return errors.New("hybrid has no effect in chained mode, where the primary CNI plugin routes within the cluster; remove it")
	case encryption.Covers(true):
		return errors.New("hybrid sends pod traffic unencrypted within the cluster, but encryption.mode is all; " +
			"set it to inter-cluster, or remove routing")
	}
	return nil
}
