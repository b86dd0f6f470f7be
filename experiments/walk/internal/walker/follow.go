package walker

import (
	"bytes"
	"context"
	"errors"
	"os"

	"fermata/experiments/walk/internal/model"
)

// followConsole follows a console over a rollback. The command must end, or print all that the guest prints next.
func (a *act) followConsole() error {
	out, err := os.Create(a.rig.Path(a.newName("console")))
	if err != nil {
		return err
	}
	defer out.Close()
	ctx, cancel := context.WithCancel(a.ctx)
	defer cancel()
	cmd := a.rig.Command(ctx, "cluster", "console", a.cluster, a.guests[0], "--follow")
	cmd.Stdout = out
	if err := cmd.Start(); err != nil {
		return err
	}
	go func() {
		_ = cmd.Wait() // any end tells its user that nothing more will come
		cancel()
	}()
	keepsUp := func() error {
		c := a.clusterNamed(a.cluster)
		answer, err := a.probe(a.ctx, c, c.GetGuests()[0], 0, 0)
		if err != nil {
			return errSkipped
		}
		return a.await(a.ctx, model.Stuck, func() error {
			printed, err := os.ReadFile(out.Name())
			if err != nil || ctx.Err() != nil || bytes.Contains(printed, []byte(answer.Line)) {
				return err
			}
			return errors.New("cluster console --follow neither ends nor prints")
		})
	}
	for _, part := range []func() error{keepsUp, a.rollBack, func() error { return a.rest(a.ctx, a.rand) }, keepsUp} {
		if err := part(); err != nil {
			return err
		}
	}
	return nil
}
