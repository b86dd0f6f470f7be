package bench

import (
	"context"
	"errors"
	"fmt"

	"fermata/internal/benchguest"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// measureKernel replaces the guests by two small ones with the transport kernel. That transport needs barriers, so on
// the first guests it would have changed the figures of checkpoints.
func (t *trial) measureKernel(ctx context.Context) error {
	figure, mtu := &t.report.KernelRate, uint32(benchguest.MTU)
	pair := plan{options: options{mib: leastMiB}, nodes: t.plan.nodes[:2]}
	for _, n := range pair.nodes {
		if n.GetKernelNetwork() == nil {
			figure.giveUp("node " + n.GetName() + " has no working kernel_network")
			return nil
		}
		mtu = min(mtu, n.GetKernelNetwork().GetMtu())
	}
	const part = "transport kernel"
	t.part = part
	_, err := remove(ctx, t.op)
	if err == nil {
		err = t.boot(ctx, &pair, fmt.Sprintf("transport: kernel, mtu: %d", mtu))
	}
	if fault.ClassOf(err) == fault.Mismatch { // such as two ports
		figure.giveUp(err.Error())
		return nil
	} else if err != nil {
		return fmt.Errorf("%s: %w", part, err)
	}
	return t.repeat(ctx, part, fabricTime, func(ctx context.Context) error {
		// The frames of the previous round must have arrived before the command gives back those that were lost.
		if err := errors.Join(wait.For(ctx, shortestCalm), t.guests[0].tell(fmt.Sprintf("%xG", mtu))); err != nil {
			return err
		}
		return t.transfer(ctx, figure)
	})
}
