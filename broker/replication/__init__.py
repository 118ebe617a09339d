"""Replicas: leaders and followers, the ISR and the high watermark."""
