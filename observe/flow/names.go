package flow

import "causeway/lb"

// ShownName returns the name by which users know the Service.
func (s *Service) ShownName() lb.Name { return lb.ShownName(s.Name, s.Import) }

// ShownEnd returns an end with the Service's shown name, if it is that Service's
// own IP. s may be nil.
func (s *Service) ShownEnd(e End) End {
	if s.isImportAt(e.who()) {
		who := *e.Who
		who.Workload, e.Who = s.ShownName().Name, &who
	}
	return e
}

func (s *Service) isImportAt(who *Who) bool {
	return s != nil && s.Import != "" && who.Workload == s.Name.Name
}

// Shown returns r, or a copy for display that has the Service's shown name in
// place of a derived one.
func (r *Record) Shown() *Record {
	s := r.Service
	if s == nil || s.Import == "" {
		return r
	}
	shown := *r
	shown.Service = &Service{Name: s.ShownName(), Address: s.Address, Upstream: s.Upstream}
	shown.Destination = s.ShownEnd(r.Destination)
	return &shown
}

// PossibleServices returns the Services that the source may have dialed, for a record
// that does not say. See [Who.Services].
func (r *Record) PossibleServices() (all []*Service) {
	to := r.Destination.who()
	for _, name := range to.Services {
		all = append(all, &Service{Name: lb.Name{Namespace: to.Namespace, Name: name}})
	}
	return all
}

// Unresolved returns the shown name of the Service that a DNS query has failed to
// resolve, if there is one.
func (r *Record) Unresolved() (lb.Name, bool) {
	if r.DNS == nil || r.DNS.Unresolved == "" {
		return lb.Name{}, false
	}
	return lb.ParseName(r.DNS.Unresolved), true
}
