package host

import (
	"strings"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"

	"causeway/tunnel/internal/tunneltest"
)

func TestProbeNamesMissingModules(t *testing.T) {
	tunneltest.InNode(t, func() {
		must(t, ProbeNftables())

		match := &expr.Match{Name: "absent", Info: &xt.Unknown{0, 0, 0, 0}}
		absent := ruleKind{"xt_absent", filterChain("absent", nftables.ChainHookInput, rule{match})}
		err := probeRules(append(ruleKinds(), absent))
		if err == nil || !strings.Contains(err.Error(), "load the modules xt_absent, or") {
			t.Errorf("with a rule that the kernel lacks: %v", err)
		}
	})
}
