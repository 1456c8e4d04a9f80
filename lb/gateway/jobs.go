package gateway

import "causeway/lb/routing"

const kindPolicy = "BackendTLSPolicy"

// gatewayJobs translates Gateway API objects.
func gatewayJobs() []job {
	jobs := []job{
		{stage: stageInputs, kind: "GatewayClass", do: translateClass},
		{stage: stageInputs, kind: "ReferenceGrant", do: publishGrant},
		{stage: stageInputs, kind: kindPolicy, do: resolvePolicy},
		{stage: stageRequests, kind: routing.KindGateway, do: resolveGateway},
		{stage: stageRequests, kind: routing.KindListenerSet, do: resolveListenerSet},
		{stage: stageShared, topic: resolvedGateways, do: mergeListeners},
		{stage: stageListeners, topic: mergedGroups, do: serveListeners},
		{stage: stageSummaries, topic: policyUses, do: summarizePolicyUse},
		{stage: stageStatuses, kind: routing.KindGateway, do: reportGateway},
		{stage: stageStatuses, kind: routing.KindListenerSet, do: reportListenerSet},
		{stage: stageStatuses, kind: kindPolicy, do: reportPolicy},
	}
	for _, kind := range []string{routing.KindHTTPRoute, routing.KindGRPCRoute, routing.KindTLSRoute, routing.KindTCPRoute, routing.KindUDPRoute} {
		jobs = append(jobs, job{stage: stageRoutes, kind: kind, do: translateRoute})
	}
	return jobs
}
