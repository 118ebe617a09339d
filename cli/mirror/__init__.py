"""`ottla mirror`: copies a Kafka or Ottla cluster into this one, with equal offsets."""
