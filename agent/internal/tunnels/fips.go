package tunnels

import (
	"os"
	"strings"

	"causeway/identity"
	"causeway/internal/problem"
)

// FIPSSetting is the file that has 1 if the kernel is in FIPS mode.
const FIPSSetting = "/proc/sys/crypto/fips_enabled"

// FIPSWarnings warns a node in FIPS mode that it has WireGuard keys. Some kernels disable
// their WireGuard in that mode, and the userspace one would take over unnoticed.
func FIPSWarnings(setting string, keys []identity.TunnelKey) problem.List {
	mode, _ := os.ReadFile(setting) // Many kernels lack it.
	if strings.TrimSpace(string(mode)) != "1" || len(keys) == 0 {
		return nil
	}
	return problem.List{problem.New(problem.NotFIPS,
		"this node is in FIPS mode, but WireGuard's algorithms are not FIPS-approved").
		Fix("encrypt in the network or the applications where that is required")}
}
