package bench

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"fermata/cmd/internal/render"
)

// Advice is a conclusion from the figures.
type Advice struct {
	Setting string `json:"setting"` // the setting, key or flag that it is about
	Text    string `json:"text"`
}

const (
	// near is the share of a limit from which a rate counts as bound by it.
	near = 0.7
	// clearly is the factor from which a difference is worth another setting.
	clearly = 1.25
	// mtbf is the default time between failures of a schedule.
	mtbf = 24 * time.Hour
	// fastFabric is the MiB/s of 10 Gbit/s, less than most networks of clusters have.
	fastFabric = 1190
)

// advise needs the figures without which a trial fails. The others may be missing.
func advise(r *Report) []Advice {
	a := adviser{Report: r, list: []Advice{}}
	a.machines()
	a.lostWork()
	a.capture()
	a.storing()
	a.restarts()
	a.fabric()
	return a.list
}

type adviser struct {
	*Report
	list []Advice
}

func (a *adviser) say(setting, format string, args ...any) {
	a.list = append(a.list, Advice{setting, fmt.Sprintf(format, args...)})
}

// first returns the first node for which a condition holds.
func (a *adviser) first(holds func(Node) bool) (Node, bool) {
	if i := slices.IndexFunc(a.Nodes, holds); i >= 0 {
		return a.Nodes[i], true
	}
	return Node{}, false
}

// exceeds reports whether one figure is clearly above another, in enough rounds to tell.
func exceeds(high, low Figure) bool {
	return min(high.N, low.N) >= leastRounds && high.LowerQuartile > low.UpperQuartile &&
		high.Median > clearly*math.Abs(low.Median)
}

func (a *adviser) machines() {
	if n, ok := a.first(func(n Node) bool { return n.Accel != "kvm" }); ok {
		a.say("accel", "%s emulates its guests, so pause, lost work and the fabric would differ under KVM. "+
			"Run fermata doctor there.", n.Name)
	}
	small := func(n Node) bool { return n.Accel == "kvm" && n.HugePageBytes == 0 && !n.TransparentHugePages }
	if n, ok := a.first(small); ok {
		a.say("guest_memory", "guests on %s have small pages, so they fault once for each 4 KiB after a checkpoint. "+
			"huge avoids that; fermata doctor says there what it gives up.", n.Name)
	}
	if a.NotLive != "" {
		a.say("--mode", "memory was copied in the pause, which took %s ms; %s.", number(a.Pause.Median), a.NotLive)
	}
}

func (a *adviser) lostWork() {
	noise := max(math.Abs(a.Noise.LowerQuartile), math.Abs(a.Noise.UpperQuartile))
	switch {
	case a.Lost.N < leastRounds:
		a.say("--rounds", "it takes %d rounds to tell lost work from noise.", leastRounds)
		return
	case a.Lost.Median <= 2*noise:
		a.say("--size", "lost work is not clearly above the noise of %s ms. Raise --size, or use quieter nodes.",
			number(noise))
		return
	}
	// Young's interval, but a checkpoint cannot begin before the last one is durable.
	lost := a.Lost.Median / 1e3
	every := max(math.Sqrt(2*lost*mtbf.Seconds()), a.Durable.Median/1e3, 1)
	a.say("every", "with one failure a day, checkpoint such guests about every %s, which costs %.2g %% of their work. "+
		"With every: auto, the coordinator finds the interval of each cluster.",
		time.Duration(every*float64(time.Second)).Round(time.Second), 100*lost/every)
	if exceeds(a.Lost, a.StopLost) && a.Lost.Median-a.StopLost.Median > noise {
		a.say("--mode", "guests that rewrite memory this fast lose %s ms with --mode stop, not %s. "+
			"Use it if they can bear a pause of %s ms.",
			number(a.StopLost.Median), number(a.Lost.Median), number(a.StopPause.Median))
	}
}

func (a *adviser) capture() {
	n := slices.MinFunc(a.Nodes, func(a, b Node) int { return cmp.Compare(a.CaptureBytes, b.CaptureBytes) })
	if a.SizeBytes > n.CaptureBytes {
		a.say("capture_mib", "it is %s on %s, less than the guest rewrites. Raise it, or the guest waits until the "+
			"other %s are on a disk.", render.Bytes(n.CaptureBytes), n.Name, render.Bytes(a.SizeBytes-n.CaptureBytes))
	}
	if n, ok := a.first(func(n Node) bool { return !n.Spills }); ok {
		a.say("spill_dir", "%s does not spill, so guests that rewrite more than %s (capture_mib) in a checkpoint wait "+
			"%.1f s for each further GiB. Give it a local disk, and do not set no_spill.",
			n.Name, render.Bytes(n.CaptureBytes), 1024*float64(len(a.Nodes))/a.bestRate())
	}
}

func (a *adviser) bestRate() float64 { return max(a.StoreRate.Median, a.RestingStoreRate.Median) }

// fixedShare returns the share of the fastest checkpoints that one without new data takes, too.
func (a *adviser) fixedShare() float64 {
	if a.Idle.N == 0 {
		return 0
	}
	ms := 1e3 * float64(a.SizeBytes) / (1 << 20) * float64(len(a.Nodes)) / a.bestRate()
	return min(a.Idle.Median/ms, 1)
}

// fixedCosts says where a round without new data spends its time. Besides its commit, it waits for the file system
// at least twice in turn: for a claim, and for a pack.
func (a *adviser) fixedCosts() {
	fixed := fmt.Sprintf("a checkpoint without new data takes %s ms, or %.0f %% of the time of a full one, so neither "+
		"more bandwidth nor faster hashing would gain much.", number(a.Idle.Median), 100*a.fixedShare())
	var waits float64
	if a.IdleCommit.N > 0 {
		waits = a.IdleCommit.Median
	}
	if a.Commit.N > 0 {
		waits += 2 * a.Commit.Median / 1e3
	}
	switch {
	case waits >= a.Idle.Median/2:
		a.say("metadata", "%s About %s ms of it are waits for small files to become durable. Ask for faster metadata "+
			"servers, or schedule transient checkpoints.", fixed, number(min(waits, a.Idle.Median)))
	case a.IdleResumed.Median >= a.Idle.Median/2:
		a.say("prepare", "%s The nodes take %s ms of it to prepare and cut: they look up their packs, protect memory "+
			"and save devices. The agents' traces show which. With a larger --size, this weighs less.",
			fixed, number(a.IdleResumed.Median))
	default:
		a.say("--size", "%s Raise --size to measure storing itself.", fixed)
	}
}

func (a *adviser) storing() {
	best, fixed := a.bestRate(), a.fixedShare()
	limited, isLimited := a.first(func(n Node) bool {
		return n.WriteLimit > 0 && best/float64(len(a.Nodes)) >= near*float64(n.WriteLimit)/(1<<20)
	})
	switch {
	case isLimited && exceeds(a.WriteRate, a.RestingStoreRate):
		a.say("storage.mib_per_s", "it holds %s to %s/s, while the file system takes %s MiB/s from these nodes. "+
			"Raise it if others can spare that.", limited.Name, render.Bytes(limited.WriteLimit), number(a.WriteRate.Median))
	case isLimited:
		a.say("storage.mib_per_s", "it holds %s to %s/s.", limited.Name, render.Bytes(limited.WriteLimit))
	case fixed >= 0.5:
		a.fixedCosts()
	case a.WriteRate.N == 0:
	case best/(1-fixed) >= near*a.WriteRate.Median:
		setting, then := "transient", "schedule transient checkpoints"
		if n, ok := a.first(func(n Node) bool { return !n.HasTier }); ok {
			setting, then = "tier.dir", "give "+n.Name+" and its like a tier, for transient checkpoints"
		}
		a.say(setting, "without its fixed costs, storing reaches %.0f %% of a direct write, so the file system is the "+
			"limit. To checkpoint more often, %s. storage.compression: zstd helps if your data compresses.",
			100*best/(1-fixed)/a.WriteRate.Median, then)
	default:
		a.say("vcpus", "even without its fixed costs, storing reaches only %.0f %% of a direct write, so more bandwidth "+
			"would gain little. Leave the agent some processors.", 100*best/(1-fixed)/a.WriteRate.Median)
		if n, ok := a.first(func(n Node) bool {
			return n.WriteLimit > 0 && float64(len(a.Nodes))*float64(n.WriteLimit)/(1<<20) < near*a.WriteRate.Median
		}); ok {
			a.say("storage.mib_per_s", "even then, it would hold %s to %s/s.", n.Name, render.Bytes(n.WriteLimit))
		}
	}
	if _, paces := a.first(func(n Node) bool { return !n.NoPacing }); paces && exceeds(a.RestingStoreRate, a.StoreRate) {
		a.say("no_pacing", "storing is %.1f times as fast when the guests rest. If checkpoints must be durable sooner, "+
			"try this setting, which makes guests answer more slowly.", a.RestingStoreRate.Median/a.StoreRate.Median)
	}
}

func (a *adviser) restarts() {
	n, cached := a.first(func(n Node) bool { return !n.Direct })
	switch {
	case cached:
		a.say("storage.direct", "it is off on %s, so restarts have probably read its page cache. They will be slower "+
			"on other nodes.", n.Name)
	case a.ReadRate.N == 0:
		a.say("storage.direct", "no direct read has worked, so restarts may have read the page cache, and be slower "+
			"on other nodes.")
	}
	if exceeds(a.EagerRestart, a.Restart) {
		a.say("--eager", "guests run after %s ms with it, and after %s ms without. Keep the default.",
			number(a.EagerRestart.Median), number(a.Restart.Median))
	}
}

func (a *adviser) fabric() {
	// Even one round shows such a difference.
	farAhead := min(a.FabricRate.N, a.KernelRate.N) > 0 && a.KernelRate.Median > 2*a.FabricRate.Median
	if farAhead || exceeds(a.KernelRate, a.FabricRate) {
		a.say("transport", "kernel carries %s MiB/s, and switch %s MiB/s. Write transport: auto for busy networks.",
			number(a.KernelRate.Median), number(a.FabricRate.Median))
		return
	}
	if a.FabricRate.N == 0 || a.FabricRate.Median >= fastFabric {
		return
	}
	if a.KernelRate.N == 0 {
		a.say("kernel_network", "where the network is trusted, set it on all nodes and measure again. "+
			"Frames then stay in the kernel, and are still recorded.")
	}
	const bridge = "put the guests on a bridge, whose frames in flight are not recorded"
	if a.Nodes[0].FabricPlaintext {
		a.say("bridge", "if a job needs more than %s MiB/s and your network has that, %s.",
			number(a.FabricRate.Median), bridge)
		return
	}
	a.say("fabric_plaintext", "if a job needs more than %s MiB/s and your network has that, turn this on where the "+
		"network is trusted, or %s.", number(a.FabricRate.Median), bridge)
}
