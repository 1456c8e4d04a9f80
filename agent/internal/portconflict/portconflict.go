// Package portconflict remembers, across reboots, which device of the primary CNI
// plugin needs the agent's VXLAN port.
package portconflict

import (
	"encoding/json"

	"causeway/agent/internal/statefile"
)

// conflict is a device of the primary CNI plugin that needs the agent's
// VXLAN port. The first device to come up gets a port, so the conflict is
// persisted: after a reboot the agent may start before that device exists.
type conflict struct {
	Device string `json:"device"`
	Port   uint16 `json:"port"`
}

// Owner returns the device that has the port, or that had it when last
// seen, and updates the record in file. A name is valid even with an error.
// It cannot see one conflict: an agent that starts first keeps a plugin from creating an
// external (flow-based) device on the port.
func Owner(file string, devices map[string]uint16, port uint16) (string, error) {
	for name, used := range devices {
		if used == port {
			data, err := json.Marshal(conflict{Device: name, Port: port})
			if err != nil {
				return name, err
			}
			return name, statefile.Write(file, data)
		}
	}
	var recorded conflict
	if intact, err := statefile.Load("vxlan-conflict.json", file, nil, statefile.JSON(&recorded)); !intact {
		return "", err
	}
	if used, exists := devices[recorded.Device]; exists && used != recorded.Port {
		_ = statefile.Remove(file) // the agent reports a failure
		return "", nil
	}
	if recorded.Port != port {
		return "", nil
	}
	return recorded.Device, nil
}
