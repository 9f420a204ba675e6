// Class members that the specs add to a new project, beside the README's code.

export const SCHEDULED = `
  @Cron('0 6 * * *')
  @Locked('daily reminders')
  async remind() {
    console.log('sending reminders');
  }
`;

export const IDEMPOTENT = `
  @Post('orders')
  @Idempotent({ caller: 'anybody' })
  async order(@Body() order: { item: string }) {
    return { id: randomUUID(), item: order.item };
  }
`;
