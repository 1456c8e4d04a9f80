package proxy

import (
	"fmt"
	"os"
	"testing"

	"go.uber.org/goleak"
)

// The test binary doubles as the proxy that the supervisor tests start.
func TestMain(m *testing.M) {
	var err error
	switch version := os.Getenv(envProxyVersion); {
	case len(os.Args) > 1 && os.Args[1] == inPod:
		err = enterPod()
	case len(os.Args) > 1 && os.Args[1] == confined:
		err = runConfinedProxy()
	case version != "":
		err = runTestProxy(version)
	default:
		goleak.VerifyTestMain(m)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}
