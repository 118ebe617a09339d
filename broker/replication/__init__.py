"""Replicas: leaders and followers, the ISR and the high watermark, and the maintenance of their logs."""
