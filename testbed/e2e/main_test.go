package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"testing"

	"causeway/testbed"
	"causeway/testbed/internal/bedtest"

	"go.uber.org/goleak"
)

// binaryDir holds the binaries that tests build.
var binaryDir string

func TestMain(m *testing.M) {
	if os.Getenv(socketServerVariable) != "" {
		os.Exit(serveSockets())
	}
	dir, err := os.MkdirTemp("", "clustermesh")
	if err != nil {
		panic(err)
	}
	binaryDir = dir
	if !measurePromises && !soaking {
		bedtest.SaveCPU()
	}
	goleak.VerifyTestMain(m, goleak.Cleanup(func(code int) {
		err := stopSharedKubernetes()
		if sharedCoexistenceBed != nil {
			err = errors.Join(err, testbed.Clean(context.Background(), coexistenceDir))
		}
		if err = errors.Join(err, os.RemoveAll(dir)); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = max(code, 1)
		}
		os.Exit(code)
	}))
}
