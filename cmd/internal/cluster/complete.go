package cluster

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/protocol/api"
)

func (o *operator) completeClusters(c *cobra.Command, args []string, toComplete string) ([]cobra.Completion, cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return o.Suggest(c, toComplete, func(ctx context.Context, conn *remote.Conn) ([]string, error) {
		reply, err := conn.ListClusters(ctx, &api.ListClustersRequest{})
		return verb.Each(reply.GetClusters(), (*api.Cluster).GetName), err
	})
}

func (o *operator) completeGuests(c *cobra.Command, args []string, toComplete string) ([]cobra.Completion, cobra.ShellCompDirective) {
	if len(args) != 1 {
		return o.completeClusters(c, args, toComplete)
	}
	return o.Suggest(c, toComplete, func(ctx context.Context, conn *remote.Conn) ([]string, error) {
		cluster, err := conn.GetCluster(ctx, &api.GetClusterRequest{Name: args[0]})
		return verb.Each(cluster.GetGuests(), (*api.GuestStatus).GetName), err
	})
}

func (o *operator) completeCheckpoints(c *cobra.Command, args []string, toComplete string) ([]cobra.Completion, cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return o.suggestCheckpoints(c, "", toComplete)
}

// completeFrom completes --from with "latest" and the checkpoints of the cluster in args.
func (o *operator) completeFrom(c *cobra.Command, args []string, toComplete string) ([]cobra.Completion, cobra.ShellCompDirective) {
	cluster := ""
	if len(args) > 0 {
		cluster = args[0]
	}
	words, directive := o.suggestCheckpoints(c, cluster, toComplete)
	if strings.HasPrefix("latest", toComplete) {
		words = append([]string{"latest"}, words...)
	}
	return words, directive
}

func (o *operator) suggestCheckpoints(c *cobra.Command, cluster, toComplete string) ([]cobra.Completion, cobra.ShellCompDirective) {
	return o.Suggest(c, toComplete, func(ctx context.Context, conn *remote.Conn) ([]string, error) {
		reply, err := conn.ListCheckpoints(ctx, &api.ListCheckpointsRequest{Cluster: cluster})
		return verb.Each(reply.GetCheckpoints(), (*api.Checkpoint).GetId), err
	})
}
