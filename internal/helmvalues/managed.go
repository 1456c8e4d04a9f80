package helmvalues

import "os"

// DetectedEnv names the file with the settings that the chart's setup Job has
// detected. It is set in agents' pods.
const DetectedEnv = "CAUSEWAY_DETECTED"

// Managed reports whether this process runs in an agent's pod of a Helm release.
// A handover to Helm changes the result without a restart.
func Managed() bool {
	_, err := os.Stat(os.Getenv(DetectedEnv))
	return err == nil
}
