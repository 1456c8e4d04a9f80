package main

import (
	"bytes"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/identity/pki"
)

func TestCertsAuthority(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "pki")
	var errs bytes.Buffer
	e := clitest.NewEnv(io.Discard, &errs, nil)
	e.Now = time.Now
	args := []string{"certs", "authority", "--cluster", "east", "--out", dir}
	if code := run(t.Context(), e, args); code != cli.ExitOK {
		t.Fatalf("exit code %d: %s", code, errs.String())
	}
	if _, err := pki.ReadAuthority(filepath.Join(dir, "ca.crt"), filepath.Join(dir, "ca.key")); err != nil {
		t.Error(err)
	}
	if code := run(t.Context(), e, args); code != cli.ExitFailed || !strings.Contains(errs.String(), "ca.crt already exists") {
		t.Errorf("again: exit code %d: %s", code, errs.String())
	}
}
