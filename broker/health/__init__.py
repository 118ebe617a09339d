"""What a node measures about its disks, its links and its followers, so that the controller can find an outlier."""
