"""A benchmark of clusters on slow disks, slow networks and small CPU quotas."""
