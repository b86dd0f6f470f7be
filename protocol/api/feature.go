package api

// The entries of NodeInfo.Features. Each says which fields the agent knows.
const (
	FeatureAliases        = "aliases"         // GatewayHost.aliases, and a card at subnet.Forwarder
	FeatureBench          = "bench"           // the call ProbeStorage, and the built-in kernel of fermata bench
	FeatureBoot           = "boot"            // firmware, display, rng, vmgenid and cloud_init of GuestSpec
	FeatureDiskKinds      = "disk-kinds"      // image, size_bytes, bus, cdrom and no_flush of DiskSpec
	FeatureFaults         = "faults"          // the calls BeginFault and ReadFaults
	FeatureFencing        = "fencing"         // CreateGuestsRequest.fencing
	FeatureFinal          = "final"           // PrepareRoundRequest.stay_ms, and the call StayRound
	FeatureGateway        = "gateway"         // CreateGuestsRequest.gateways
	FeatureHooks          = "hooks"           // GuestSpec.hooks
	FeatureHostFaults     = "host-faults"     // BeginFaultRequest.host and AttachTarget.forwarded
	FeatureLazyMemory     = "lazy-memory"     // memory, in_place, share_memory and new_generation of CreateGuestsRequest
	FeatureMembersDigest  = "members-digest"  // PrepareRoundRequest.members_sha256
	FeatureOwnPacks       = "own-packs"       // CreateGuestsRequest.more_packs_in
	FeaturePoweredOff     = "powered-off"     // GuestImage.powered_off and PrepareRoundRequest.leaves_out
	FeatureRunOn          = "run-on"          // StayRoundRequest.run_on
	FeatureSignedFrames   = "signed-frames"   // no field: its links name the sender of a frame with a foreign source
	FeatureTakeBack       = "take-back"       // no field: its rounds take back packs that a sweep has condemned
	FeatureTopology       = "topology"        // topology, pin and huge_pages of GuestSpec
	FeatureTrickle        = "trickle"         // the service Trickle
	FeatureUserDataParts  = "user-data-parts" // CloudInit.user_data in MIME form, or with leading blanks
	FeatureWatchdogDevice = "watchdog-device" // GuestSpec.watchdog_device
)

// Features returns NodeInfo.Features for an agent of this version.
func Features() []string {
	return []string{
		FeatureBench, FeatureBoot,
		FeatureDiskKinds, FeatureFencing, FeatureGateway, FeatureHooks, FeatureMembersDigest,
		FeaturePoweredOff, FeatureTakeBack, FeatureTopology, FeatureTrickle, FeatureWatchdogDevice,
		FeatureLazyMemory, FeatureFaults, FeatureUserDataParts, FeatureFinal, FeatureSignedFrames, FeatureOwnPacks,
		FeatureRunOn, FeatureAliases, FeatureHostFaults,
	}
}

// ModePoweredOff is GuestReport.Mode of a guest that had powered off before the checkpoint.
const ModePoweredOff = "powered-off"

// The values of GuestLoad.Way.
const (
	WayEager   = "eager"
	WayLazy    = "lazy"
	WayShared  = "shared"
	WayInPlace = "in-place"
)

// IsLazy reports whether the guest ran before its memory was there.
func (l *GuestLoad) IsLazy() bool {
	return l.GetWay() == WayLazy || l.GetWay() == WayShared || l.GetMemory().GetMissingBytes() > 0
}
