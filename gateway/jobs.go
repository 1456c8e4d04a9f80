package gateway

// gatewayJobs translates Gateway API objects.
func gatewayJobs() []job { return nil }
