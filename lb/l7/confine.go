package l7

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"causeway/internal/unroot"
	"causeway/lb/routing"
)

// versionEnv passes on Config.Version, because only root may be able to read the
// binary.
const versionEnv = "CAUSEWAY_PROXY_VERSION"

// collectorCAEnv passes on a readable copy of Config.OTLPCAFile.
const collectorCAEnv = "CAUSEWAY_PROXY_OTLP_CA"

// RunConfined is [Run] without access to the agent's environment and Kubernetes
// credentials. The gateway proxy also drops root. The pods' proxy keeps it until
// it needs keys; see Config.KeysUser. Without root, it is the same as Run.
//
// It executes the program again with the same arguments, which must lead to the
// same call. That call gets cfg.Listeners and cfg.Version from the first.
func RunConfined(ctx context.Context, cfg Config) error {
	if !unroot.Restarted() {
		if os.Geteuid() != 0 {
			return Run(ctx, cfg)
		}
		return restart(cfg)
	}

	resume := unroot.Files
	if cfg.Gateway {
		resume = unroot.Resume
		cfg.Agent = "./" + filepath.Base(cfg.Agent)
	}

	files, err := resume()
	if err != nil {
		return err
	}

	cfg.Version = os.Getenv(versionEnv)
	cfg.Listeners = nil
	cfg.OTLPCAFile = os.Getenv(collectorCAEnv)
	for _, f := range files {
		if info, err := f.Stat(); err == nil && info.Mode().Type() != fs.ModeSocket {
			defer f.Close() // The environment refers to it.
			continue
		}
		l, err := net.FileListener(f)
		f.Close()
		if err != nil {
			return fmt.Errorf("resuming a listener: %w", err)
		}
		cfg.Listeners = append(cfg.Listeners, l)
	}

	if cfg.Gateway && cfg.Admin != "" {
		cfg.admin = &adminSockets{cfg.Listeners[0], cfg.Listeners[1]}
		cfg.Listeners = cfg.Listeners[2:]
	}
	return Run(ctx, cfg)
}

// restart returns only if it fails.
func restart(cfg Config) error {
	listeners := cfg.Listeners
	if cfg.Gateway && cfg.Admin != "" {
		admin, err := listenAdmin(cfg.Admin)
		if err != nil {
			return err
		}
		defer admin.calls.Close()
		defer admin.listeners.Close()
		listeners = append([]net.Listener{admin.calls, admin.listeners}, listeners...)
	}

	env, files, err := confinedEnv(cfg)
	if err != nil {
		return err
	}

	for _, l := range listeners {
		socket, ok := l.(interface{ File() (*os.File, error) })
		if !ok {
			return fmt.Errorf("the listener at %s is not a socket", l.Addr())
		}
		f, err := socket.File()
		if err != nil {
			return err
		}
		files = append(files, f)
	}

	// The directories above the agent's socket are closed to other users.
	if cfg.Gateway {
		if err := os.Chdir(filepath.Dir(cfg.Agent)); err != nil {
			return fmt.Errorf("entering the directory of the agent's socket: %w", err)
		}
	}

	return unroot.Exec(unroot.Sandbox{
		ID: routing.ProxyUID, KeepRoot: !cfg.Gateway, Hidden: unroot.SecretDirs,
		Env:  append(env, versionEnv+"="+cfg.Version),
		Open: func() ([]*os.File, error) { return files, nil },
	})
}

// confinedEnv returns the variables that a proxy needs. The files that they name
// may be hidden or private to root, so it points them to copies.
func confinedEnv(cfg Config) (env []string, copies []*os.File, err error) {
	needed := slices.DeleteFunc(os.Environ(), func(pair string) bool {
		name, _, _ := strings.Cut(pair, "=")
		return name != "SSL_CERT_FILE" && name != "SSL_CERT_DIR" && (cfg.OTLP == "" || !configuresTracing(name))
	})
	if cfg.OTLPCAFile != "" {
		needed = append(needed, collectorCAEnv+"="+cfg.OTLPCAFile)
	}

	for _, pair := range needed {
		name, value, _ := strings.Cut(pair, "=")
		if namesFile(name) {
			// Whatever uses a missing file reports it.
			if content, err := os.ReadFile(value); err == nil {
				f, err := memoryFile(name, content)
				if err != nil {
					return nil, nil, fmt.Errorf("copying %s, which %s names: %w", value, name, err)
				}
				copies, value = append(copies, f), fmt.Sprint("/proc/self/fd/", f.Fd())
			}
		}
		env = append(env, name+"="+value)
	}
	return env, copies, nil
}

// configuresTracing reports whether the span exporter may read a variable. It is
// the proxy's only client that uses an HTTP proxy.
func configuresTracing(name string) bool {
	if strings.HasPrefix(name, "OTEL_") {
		return !strings.Contains(name, "_LOGS_") && !strings.Contains(name, "_METRICS_")
	}
	return strings.HasPrefix(name, "GRPC_") ||
		slices.Contains([]string{"HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy"}, name)
}

func namesFile(name string) bool {
	return name == "SSL_CERT_FILE" || name == collectorCAEnv || (strings.HasPrefix(name, "OTEL_EXPORTER_OTLP_") &&
		(strings.HasSuffix(name, "_CERTIFICATE") || strings.HasSuffix(name, "_CLIENT_KEY")))
}

func memoryFile(name string, content []byte) (*os.File, error) {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	f := os.NewFile(uintptr(fd), name)
	if _, err := f.Write(content); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
