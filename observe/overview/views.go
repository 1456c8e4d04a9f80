package overview

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"causeway/lb"
	"causeway/observe/api"
)

// maxViews limits the views of one port and level. Shares that follow latency can differ on
// every node.
const maxViews = 5

// ViewsOf returns what may differ between nodes: the shares of each port of a global Service,
// and the errors of any Service. No two views have the same [ViewKey].
func ViewsOf(services []api.Service) (views []api.ServiceView) {
	known := map[string]bool{}
	add := func(view api.ServiceView) {
		if view.Serving == nil && view.Error == "" {
			return
		}
		if key := ViewKey(view); !known[key] {
			known[key] = true
			views = append(views, view)
		}
	}

	for _, s := range services {
		errors := map[lb.PortKey]string{}
		for _, b := range s.Backends {
			if b.Status.Error != "" {
				errors[b.Port] = cmp.Or(errors[b.Port], b.Status.Error)
			}
		}

		for _, f := range s.Frontends {
			add(api.ServiceView{
				Port: f.ServicePort, Level: f.Level(), Serving: f.Serving, Error: cmp.Or(f.Status.Error, errors[f.ServicePort]),
			})
		}
		for _, r := range s.Routed {
			add(api.ServiceView{Port: r.Port, Level: r.Proxy, Serving: r.Serving})
		}
	}
	return views
}

// ViewKey is equal for views that read the same, on whichever nodes.
func ViewKey(v api.ServiceView) string {
	serving := cmp.Or(v.Serving, &api.Serving{})
	return fmt.Sprintf("%#v %q %q %q %q %q", v.Port, v.Level, v.Error, serving, serving.Code, serving.Failing)
}

// ClusterViews folds the equal views of a cluster's nodes.
type ClusterViews struct {
	byKey     map[string]api.ServiceView
	byService map[lb.Name][]api.ServiceView
	missing   api.SomeNodes
}

// NewClusterViews returns one without views. Call Add and then Finish.
func NewClusterViews() *ClusterViews {
	return &ClusterViews{byKey: map[string]api.ServiceView{}, byService: map[lb.Name][]api.ServiceView{}}
}

// Add records that some nodes have a view.
func (c *ClusterViews) Add(view api.ServiceView, nodes api.SomeNodes) {
	key := ViewKey(view)
	view.Nodes = c.byKey[key].Nodes.And(nodes)
	c.byKey[key] = view
}

// Finish takes the number of the cluster's nodes, and the names of those whose views are unknown.
func (c *ClusterViews) Finish(total int, missing []string) {
	for _, name := range missing {
		c.missing = c.missing.And(api.OneNode(name))
	}

	for _, key := range slices.Sorted(maps.Keys(c.byKey)) {
		view := c.byKey[key]
		view.Nodes.All = view.Nodes.Count == total
		c.byService[view.Port.Service] = append(c.byService[view.Port.Service], view)
	}
	c.byKey = nil

	for name, views := range c.byService {
		slices.SortStableFunc(views, func(a, b api.ServiceView) int {
			return cmp.Or(
				cmp.Compare(a.Port.String(), b.Port.String()), cmp.Compare(a.Level, b.Level),
				cmp.Compare(trouble(b), trouble(a)), cmp.Compare(b.Nodes.Count, a.Nodes.Count))
		})

		type place struct {
			port  lb.PortKey
			level string
		}
		count := map[place]int{}
		c.byService[name] = slices.DeleteFunc(views, func(v api.ServiceView) bool {
			at := place{v.Port, v.Level}
			count[at]++
			return count[at] > maxViews
		})
	}
}

// trouble is higher for a view whose clients are worse off.
func trouble(v api.ServiceView) int {
	switch s := v.Serving; {
	case v.Error != "":
		return 4
	case s == nil:
		return 0
	case len(s.Clusters) == 0 || s.Code == lb.CodeFailOpen:
		return 3
	case len(s.Failing) > 0:
		return 2
	case s.Code != "":
		return 1
	}
	return 0
}

// Apply adds the views to a node's Services. Each frontend and route gets the shares and the
// error of the nodes that are worst off, and otherwise of the most nodes.
func (c *ClusterViews) Apply(services []api.Service) {
	for i := range services {
		s := &services[i]
		s.Views = c.byService[s.Name]
		s.Unanswered = c.missing

		for j := range s.Frontends {
			f := &s.Frontends[j]
			k := slices.IndexFunc(s.Views, func(v api.ServiceView) bool { return v.Port == f.ServicePort && v.Level == f.Level() })
			if k < 0 {
				continue
			}

			// If all nodes agree, this one's rows are more exact: frontends of one port can differ.
			worst := s.Views[k]
			if worst.Nodes.All {
				continue
			}
			if worst.Error != "" {
				f.Status = api.RowStatus{Kind: "error", Error: worst.Error + worst.Nodes.Suffix()}
			}
			if f.Serving != nil && worst.Serving != nil {
				f.Serving = worst.Serving
			}
		}

		s.Routed = nil
		for _, v := range s.Views {
			known := slices.ContainsFunc(s.Routed, func(r api.RoutedShares) bool { return r.Port == v.Port && r.Proxy == v.Level })
			if !known && v.Serving != nil && v.Level != api.LevelL4 && v.Level != api.LevelL7 {
				s.Routed = append(s.Routed, api.RoutedShares{Port: v.Port, Proxy: v.Level, Serving: v.Serving})
			}
		}
	}
}
