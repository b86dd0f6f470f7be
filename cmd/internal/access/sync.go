package access

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"fermata/protocol/api"
)

// syncBudget limits the time that a guest may take to write its caches to its disks.
const syncBudget = 5 * time.Minute

// SyncDisks logs in to a guest, and has it write its caches to its disks.
func SyncDisks(ctx context.Context, op api.OperatorClient, g Guest) error {
	ctx, cancel := context.WithTimeout(ctx, syncBudget)
	defer cancel()
	session, err := Login(ctx, op, g, "")
	if err != nil {
		return err
	}
	status, err := session.Run(ctx, "sync", nil, io.Discard, io.Discard)
	if err == nil && status != 0 {
		err = fmt.Errorf("exit status %d", status)
	}
	return errors.Join(err, session.Close())
}
