package pods

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"go.uber.org/goleak"

	"causeway/k8s/cni"
)

// The test binary also acts as the CNI plugin and as a pod.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == cni.Name {
		os.Exit(runTestPlugin())
	}
	if os.Getenv(bePod) != "" {
		fmt.Fprintln(os.Stderr, runTestPod())
		os.Exit(1)
	}
	goleak.VerifyTestMain(m)
}
