package inspectcmd

import (
	"fmt"
	"strings"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"
)

// bigTCPText describes the state in a line.
func bigTCPText(s api.BigTCP) string {
	switch {
	case s.Mode == api.BigTCPOff:
		return "off (not configured)"
	case !s.Enabled:
		return render.Printable(fmt.Sprintf("off (mode %s): %s", s.Mode, s.Reason))
	}
	var families []string
	if s.IPv4 {
		families = append(families, "IPv4")
	}
	if s.IPv6 {
		families = append(families, "IPv6")
	}
	text := fmt.Sprintf("on (mode %s), %d KiB for %s", s.Mode, s.MaxSize>>10, strings.Join(families, " and "))
	if s.Reason != "" {
		text += "; some paths are slower: " + s.Reason
	}
	return render.Printable(text)
}
