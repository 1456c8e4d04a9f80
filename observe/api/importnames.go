package api

import (
	"context"
	"sync"
	"time"

	"causeway/lb"
)

// ShownName returns the name by which users know the Service.
func (s *Service) ShownName() lb.Name { return lb.ShownName(s.Name, lb.ImportName(s.Declared)) }

// ShownName returns the NAMESPACE/NAME by which users know the Service.
func (g GlobalService) ShownName() string {
	if g.Import == "" {
		return g.Name
	}
	return lb.ShownName(lb.ParseName(g.Name), g.Import).String()
}

// importNamesInterval limits the requests for names that the agent does not know,
// such as those of deleted Services.
const importNamesInterval = 5 * time.Second

// ImportNames shows multi-cluster services by their own names in text. It asks an
// agent only when it meets a new derived name. It is safe for concurrent use.
type ImportNames struct {
	mu    sync.Mutex
	known map[lb.Name]string
	asked time.Time
}

// Show is [lb.ShowImports]. If the agent fails, the derived names remain, which
// all commands accept too.
func (n *ImportNames) Show(ctx context.Context, c *Client, text string) string {
	return lb.ShowImports(text, func(derived lb.Name) string {
		n.mu.Lock()
		defer n.mu.Unlock()
		if n.known[derived] == "" && time.Since(n.asked) > importNamesInterval {
			n.refresh(ctx, c)
		}
		return n.known[derived]
	})
}

func (n *ImportNames) refresh(ctx context.Context, c *Client) {
	summary, err := c.ServiceSummary(ctx, "")
	n.asked = time.Now()
	if err != nil || summary == nil {
		return
	}
	n.known = map[lb.Name]string{}
	for _, g := range summary.Global {
		if g.Import != "" {
			n.known[lb.ParseName(g.Name)] = g.Import
		}
	}
}
