package gateway

// ingressJobs translates Ingress and IngressClass objects.
func ingressJobs() []job { return nil }
