package member

import (
	"context"

	"fermata/nodeagent/internal/consolelog"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
)

// cutConsole notes how much the guest of a job has printed. It must not run, and its devices must have been saved:
// until then, QEMU may still empty the buffer of the serial port.
func (g *guestCut) cutConsole() {
	if output := g.Owner().Output(); g.Spec.Job != nil && len(output) > 0 {
		g.console = consolelog.CutAt(output[0], g.Epoch)
	}
}

// includeConsole adds the end of the console to the image of a job's guest. It is on its way to the job like a frame in
// flight: after a restart, the guest does not print it again.
func (s resumedSession) includeConsole(ctx context.Context, g *guestCut, image *api.GuestImage) error {
	if g.console == (consolelog.Cut{}) {
		return nil
	}
	saved, err := g.console.Save(g.Dir)
	if err != nil {
		return err
	}
	obj, err := s.putBytes(ctx, storage.KindChannel, storage.ChannelConsole, saved)
	if err != nil {
		return err
	}
	image.Objects = append(image.Objects, obj)
	return nil
}
