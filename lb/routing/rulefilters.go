package routing

// HasFilter reports whether a filter of the rule or its backends satisfies is.
func (r *Rule) HasFilter(is func(*Filter) bool) bool {
	isNot := func(f *Filter) bool { return !is(f) }
	for i := range r.Backends {
		if !each(r.Backends[i].Filters, isNot) {
			return true
		}
	}
	return !each(r.Filters, isNot)
}

// EditsPath reports whether the filter derives a new path from the request's.
func (f *Filter) EditsPath() bool {
	return (f.Rewrite != nil && f.Rewrite.Path != nil) || (f.Redirect != nil && f.Redirect.Path != nil)
}

// AsksAuthorizer reports whether another server decides about the request.
func (f *Filter) AsksAuthorizer() bool { return f.Auth != nil || f.ExternalAuth != nil }
